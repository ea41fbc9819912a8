"""Every parameter and header of botocore's model of S3 is read, refused or knowingly ignored."""

import botocore.session
import pytest

from holdfast_gateways.s3.operations import OPERATIONS
from tests.support.s3.clients import fails, send

MODEL = botocore.session.get_session().get_service_model("s3")
OURS = {it.name: it for it in OPERATIONS}
READ_ELSEWHERE = {
    *("cache-control", "content-disposition", "content-encoding", "content-language", "expires"),
    *("content-length", "content-type", "range"),
    "x-amz-expected-bucket-owner",
}
"""HTTP's own headers, which operations do not declare, and one that is checked for all."""
IGNORED = {
    "x-amz-bypass-governance-retention": "No object is under retention.",
    "x-amz-mfa": "No bucket can require it.",
    "x-amz-optional-object-attributes": "No object is being restored from an archive.",
    "x-amz-request-payer": "It consents to charges, and there are none.",
}
SAME_REQUEST = {"GetBucketLifecycle", "PutBucketLifecycle", "ListDirectoryBuckets"}
SAME_REQUEST |= {"GetBucketNotification", "PutBucketNotification"}
"""Other names for requests that the gateway serves."""
OTHER_SERVICE = {"WriteGetObjectResponse"}


def options_of(operation):
    """Yields whether each option is a header, and its name."""
    for shape in operation.input_shape.members.values() if operation.input_shape else ():
        location, name = map(shape.serialization.get, ("location", "name"))
        if location in ("header", "headers", "querystring"):
            yield (False, name) if location == "querystring" else (True, name.lower())


def request_for(base, route, *selectors):
    method, target = route.split()
    url = {"/": base.rpartition("/")[0] + "/", "/bucket": base}.get(target, f"{base}/key")
    return method, f"{url}?" + "&".join(selectors)


def test_every_option_of_a_served_operation_has_been_decided_on(signer, base):
    undecided = []
    for name in OURS.keys() & set(MODEL.operation_names):
        ours = OURS[name]
        copies = dict.fromkeys(ours.selectors & {"x-amz-copy-source"}, "bucket/key")
        method, url = request_for(base, ours.route, *ours.selectors - copies.keys())
        for is_header, option in options_of(MODEL.operation_model(name)):
            is_read = option in (ours.headers | READ_ELSEWHERE if is_header else ours.parameters)
            if is_read or option in IGNORED:
                continue
            headers = copies | ({option: "1"} if is_header else {})
            reply = signer.send(method, url + ("" if is_header else f"&{option}=1"), b"", headers)
            if reply.status != 501 or (method != "HEAD" and option.encode() not in reply.body):
                undecided.append((name, option))
    assert undecided == []


def test_no_other_operation_is_taken_for_one_that_is_served(signer, base, bucket):
    bucket.put("key", b"kept")
    served = []
    for name in set(MODEL.operation_names) - OURS.keys() - SAME_REQUEST - OTHER_SERVICE:
        operation = MODEL.operation_model(name)
        path, _, query = operation.http["requestUri"].partition("?")
        route = f"{operation.http['method']} {'/bucket/key' if 'Key' in path else '/bucket'}"
        required = [
            f"{shape.serialization['name']}=1"
            for member, shape in operation.input_shape.members.items()
            if member in operation.input_shape.required_members
            and shape.serialization.get("location") == "querystring"
        ]
        if signer.send(*request_for(base, route, query, *required)).code != "NotImplemented":
            served.append(name)
    assert served == [] and bucket.get("key") == b"kept"


def test_what_s3_ignores_is_ignored(signer, base, bucket, bucket_as, key):
    senseless = {"x-amz-metadata-directive": "REPLACE", "x-amz-tagging-directive": "COPY"}
    harmless = {"x-amz-of-the-future": "1", "x-amz-object-lock-legal-hold": "OFF"}
    assert signer.send("PUT", f"{base}/key?trace=1", b"x", senseless | harmless).status == 200
    cached = senseless | {"If-None-Match": '"other"', "x-amz-acl": "public-read"}
    for suffix in ("/key?1735689600", "/key?tagging", "?list-type=2&metadata=true&marker="):
        assert signer.send("GET", base + suffix, headers=cached).status == 200
    assert send("GET", bucket_as(key).url("get_object", "key") + "&t=1").body == b"x"


@pytest.mark.parametrize(
    "request_line",
    [
        "DELETE ?of-a-vendor",
        "DELETE /key?acl",
        "DELETE /key?VersionId=1",
        "PUT /key?append=true&position=4",
        "PUT /key?partNumber=1",
        "PUT /key?versionId=null",
        "GET ?continuation-token=a2V5",
        "GET ?events=s3%3AObjectCreated%3APut",
    ],
)
def test_a_request_that_means_something_else_changes_nothing(signer, base, bucket, request_line):
    bucket.put("key", b"kept")
    method, suffix = request_line.split()
    assert signer.send(method, base + suffix).code == "NotImplemented"
    assert bucket.get("key") == b"kept"


@pytest.mark.parametrize(
    ("method", "header", "value"),
    [
        ("DELETE", "x-minio-force-delete", "true"),
        ("PUT", "x-amz-meta-snowball-auto-extract", "true"),
        ("PUT", "x-goog-if-generation-match", "0"),
        ("PUT", "x-oss-forbid-overwrite", "true"),
    ],
)
def test_another_vendors_condition_or_action_is_refused(
    signer, base, bucket, method, header, value
):
    bucket.put("key", b"kept")
    assert signer.send(method, f"{base}/key", headers={header: value}).code == "NotImplemented"
    assert bucket.get("key") == b"kept"


@pytest.mark.parametrize("listing", ["list-type=2", "versions"])
def test_a_listing_has_metadata_and_tags_for_those_who_ask(signer, base, bucket, listing):
    bucket.put("key", Metadata={"run_id": "<7>"}, Tagging="team=a%26b", ContentType="text/x-log")
    body = signer.send("GET", f"{base}?{listing}&metadata=true").body.decode()
    assert "<content-type>text/x-log</content-type>" in body
    assert "<X-Amz-Meta-Run_id>&lt;7&gt;</X-Amz-Meta-Run_id>" in body
    assert "<UserTags>team=a%26b</UserTags>" in body
    assert b"UserTags" not in signer.send("GET", f"{base}?{listing}").body


def test_a_copy_of_a_range_is_not_taken_for_a_whole_one(signer, base, bucket):
    bucket.put("source", b"0123456789")
    headers = {"x-amz-copy-source": f"{bucket.name}/source", "x-amz-copy-source-range": "bytes=0-3"}
    assert signer.send("PUT", f"{base}/key", headers=headers).code == "NotImplemented"


def test_a_bucket_is_created_with_tags_and_returns_its_lifecycle_header(bucket):
    tags = [{"Key": "team", "Value": "<vision>"}]
    bucket.create_bucket(CreateBucketConfiguration={"Tags": tags})
    assert bucket.get_bucket_tagging()["TagSet"] == tags
    rules = {"Rules": [{"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}]}
    name = "TransitionDefaultMinimumObjectSize"
    for size in ("varies_by_storage_class", "all_storage_classes_128K"):
        bucket.put_bucket_lifecycle_configuration(LifecycleConfiguration=rules, **{name: size})
        assert bucket.get_bucket_lifecycle_configuration()[name] == size


def test_lifecycle_rules_are_returned_in_the_form_in_which_they_came(bucket):
    days, markers = {"Days": 1}, {"Days": 1, "ExpiredObjectDeleteMarker": False}
    tags = [{"Key": it, "Value": ""} for it in "cab"]
    forms = [
        {"Prefix": "", "Expiration": days},
        {"Filter": {}, "Expiration": markers},
        {"Filter": {"Prefix": ""}, "Expiration": days},
        {"Filter": {"And": {"ObjectSizeGreaterThan": 0}}, "Expiration": days},
        {"Filter": {"And": {"Prefix": "", "ObjectSizeLessThan": 9}}, "Expiration": days},
        {"Filter": {"And": {"Tags": tags}}, "Expiration": days},
    ]
    rules = [{"ID": str(number), "Status": "Enabled", **it} for number, it in enumerate(forms)]
    bucket.put_bucket_lifecycle_configuration(LifecycleConfiguration={"Rules": rules})
    assert bucket.get_bucket_lifecycle_configuration()["Rules"] == rules


def test_no_object_has_annotations(bucket):
    bucket.put("key")
    assert bucket.list_object_annotations(Key="key")["Annotations"] == []
    with fails("NoSuchKey"):
        bucket.list_object_annotations(Key="absent")
