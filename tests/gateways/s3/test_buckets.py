"""Buckets and their settings: tags, lifecycle rules and CORS."""

import datetime as dt

from tests.support.datanode.waiting import wait_for
from tests.support.s3.clients import fails, send

ORIGIN = "https://app.example.com"


def test_a_bucket_is_a_volume(s3, bucket, library, served):
    assert bucket.name in library.volumes()
    bucket.put("k")
    bucket.create_bucket()
    assert bucket.keys() == ["k"] and bucket.head_bucket()["BucketRegion"] == "us-east-1"
    assert bucket.get_bucket_location()["LocationConstraint"] is None
    listing = s3.list_buckets(Prefix=bucket.name, MaxBuckets=1)
    assert (listing["Buckets"][0]["Name"], listing["Owner"]["ID"]) == (bucket.name, served.tenant)
    with fails("BucketNotEmpty"):
        bucket.delete_bucket()
    for name in ("ab", "Upper", "a..b", "a_b", "192.168.0.1"):
        with fails("InvalidBucketName"):
            s3.create_bucket(Bucket=name)
    with fails("InvalidLocationConstraint"):
        bucket.create_bucket(CreateBucketConfiguration={"LocationConstraint": "eu-west-1"})
    library.delete_volume(bucket.name, force=True)
    library.volume(bucket.name, create=True, quota_bytes=10)
    assert bucket.keys() == []
    with fails("QuotaExceeded"):
        bucket.put("k", bytes(11))
    bucket.delete_bucket()
    for call in (bucket.keys, bucket.get_bucket_location, lambda: bucket.put("k")):
        with fails("NoSuchBucket"):
            call()


def test_virtual_host_addressing(bucket, endpoint, signer):
    host = endpoint.replace("127.0.0.1", f"{bucket.name}.localhost")
    assert signer.send("PUT", f"{host}/a/b", b"1").status == 200
    assert bucket.get("a/b") == b"1" and b"<Key>a/b</Key>" in signer.send("GET", f"{host}/").body


def test_bucket_tags(bucket):
    tags = [{"Key": "team", "Value": "<&>"}]
    bucket.put_bucket_tagging(Tagging={"TagSet": tags})
    assert bucket.get_bucket_tagging()["TagSet"] == tags
    bucket.delete_bucket_tagging()
    with fails("NoSuchTagSet"):
        bucket.get_bucket_tagging()


def test_lifecycle_rules_are_stored_and_carried_out(bucket):
    def configure(*rules):
        bucket.put_bucket_lifecycle_configuration(LifecycleConfiguration={"Rules": list(rules)})

    past, tag = dt.datetime(2020, 1, 1, tzinfo=dt.UTC), {"Key": "t", "Value": "1"}
    rule = {"ID": "a", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}}
    rules = [
        rule | {"Expiration": {"Date": past}},
        rule | {"ID": "b", "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 2}},
        {
            "ID": "c",
            "Status": "Disabled",
            "Filter": {"And": {"Prefix": "x", "Tags": [tag], "ObjectSizeGreaterThan": 0}},
            "Expiration": {"Days": 3},
            "NoncurrentVersionExpiration": {"NoncurrentDays": 4, "NewerNoncurrentVersions": 5},
        },
        rule | {"ID": "d", "Filter": {}, "Expiration": {"ExpiredObjectDeleteMarker": True}},
    ]
    for name in ("tmp/a", "kept"):
        bucket.put(name)
    configure(*rules)
    assert bucket.get_bucket_lifecycle_configuration()["Rules"] == rules
    wait_for(lambda: bucket.keys() == ["kept"], 120)
    for code, wrong in (
        ("InvalidArgument", [rules[0], rules[0]]),
        ("InvalidArgument", [rule | {"Expiration": {"Days": 0}}]),
        ("InvalidRequest", [rule]),
        ("MalformedXML", [rules[0] | {"Status": "enabled"}]),
        ("NotImplemented", [rule | {"Transitions": [{"Days": 1, "StorageClass": "GLACIER"}]}]),
    ):
        with fails(code):
            configure(*wrong)
    bucket.delete_bucket_lifecycle()
    with fails("NoSuchLifecycleConfiguration"):
        bucket.get_bucket_lifecycle_configuration()


def test_cors(bucket, base, signer):
    def preflight(url, method, origin=ORIGIN, **headers):
        headers |= {"Origin": origin, "Access-Control-Request-Method": method}
        return send("OPTIONS", url, headers={k.replace("_", "-"): v for k, v in headers.items()})

    put = bucket.url("put_object", "k")
    assert preflight(put, "PUT").status == 403
    rule = {
        "AllowedOrigins": ["https://*.example.com"],
        "AllowedMethods": ["GET", "PUT"],
        "AllowedHeaders": ["content-*"],
        "ExposeHeaders": ["ETag"],
        "MaxAgeSeconds": 60,
    }
    bucket.put_bucket_cors(CORSConfiguration={"CORSRules": [rule]})
    assert bucket.get_bucket_cors()["CORSRules"] == [rule]
    allowed = preflight(put, "PUT", Access_Control_Request_Headers="Content-Type").headers
    assert (allowed["Access-Control-Allow-Origin"], allowed["Access-Control-Max-Age"]) == (
        ORIGIN,
        "60",
    )
    assert preflight(put, "PUT", "https://example.org").status == 403
    assert preflight(put, "PUT", Access_Control_Request_Headers="x-other").status == 403
    assert send("OPTIONS", put).status == 400
    # Without an identity, the answer says nothing about a bucket, and the actual request decides.
    for url in (f"{base}/k", f"{base}-missing/k"):
        deferred = preflight(url, "PUT", "https://example.org")
        assert deferred.status == 200 and "Access-Control-Allow-Credentials" not in deferred.headers
    assert send("PUT", put, b"0", {"Origin": "https://example.org"}).code == "AccessForbidden"
    assert signer.send("DELETE", f"{base}/k", headers={"Origin": ORIGIN}).code == "AccessForbidden"
    missing = signer.send("GET", f"{base}/k", headers={"Origin": ORIGIN})
    assert (missing.code, missing.headers["Access-Control-Allow-Origin"]) == ("NoSuchKey", ORIGIN)
    assert (
        send("PUT", put, b"1", {"Origin": ORIGIN}).headers["Access-Control-Expose-Headers"]
        == "ETag"
    )
    other = signer.send("GET", f"{base}/k", headers={"Origin": "https://example.org"})
    assert other.status == 200 and "Access-Control-Allow-Origin" not in other.headers
    bucket.delete_bucket_cors()
    with fails("NoSuchCORSConfiguration"):
        bucket.get_bucket_cors()
