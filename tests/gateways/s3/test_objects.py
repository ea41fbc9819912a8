"""Putting, getting, copying and deleting objects, with conditions and versions."""

import datetime as dt
import hashlib
import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.s3.clients import MIB, fails, send

LONG_AGO = dt.datetime(2015, 1, 1, tzinfo=dt.UTC)


@pytest.mark.parametrize("size", [0, 1, 4096, MIB + 1, 9 * MIB + 5])
def test_content_and_ranges(size, bucket, library):
    data = random.Random(size).randbytes(size)
    assert bucket.put("k", data)["ETag"] == f'"{hashlib.md5(data).hexdigest()}"'
    assert bucket.get("k") == library.volume(bucket.name).get("k") == data
    assert bucket.head_object(Key="k")["ContentLength"] == size
    for text, expected in (
        ("0-0", data[:1]),
        (f"{size // 3}-", data[size // 3 :]),
        ("-7", data[-7:]),
        (f"{size // 2}-{size + 99}", data[size // 2 :]),
    )[: 4 * bool(size)]:
        assert bucket.get("k", Range=f"bytes={text}") == expected
    with fails("InvalidRange"):
        bucket.get("k", Range=f"bytes={size}-")


def test_headers_metadata_and_tags(bucket, signer, base):
    headers = {"ContentType": "a/b", "CacheControl": "no-cache", "ContentLanguage": "eo"}
    bucket.put("k", b"1", Metadata={"Big": "a  b", "empty": ""}, Tagging="t=%C3%BC&u", **headers)
    found = bucket.head_object(Key="k")
    assert headers.items() <= found.items() and found["Metadata"] == {"big": "a  b", "empty": ""}
    tags = [{"Key": "t", "Value": "ü"}, {"Key": "u", "Value": ""}]
    assert bucket.get_object_tagging(Key="k")["TagSet"] == tags
    bucket.put_object_tagging(Key="k", Tagging={"TagSet": tags[:1]})
    again = bucket.get_object(Key="k", ResponseContentType="c/d")
    assert (again["TagCount"], again["ContentType"], again["Body"].read()) == (1, "c/d", b"1")
    assert (again["ETag"], again["LastModified"]) == (found["ETag"], found["LastModified"])
    with fails("InvalidTag"):
        bucket.put_object_tagging(Key="k", Tagging={"TagSet": tags * 2})
    bucket.delete_object_tagging(Key="k")
    assert bucket.get_object_tagging(Key="k")["TagSet"] == []
    with fails("MetadataTooLarge"):
        bucket.put("k", Metadata={"a": "x" * 9000})
    assert signer.send("GET", f"{base}/k?response-expires=a%0D%0Ab").code == "InvalidArgument"


def test_what_is_not_supported_is_refused(bucket, signer, base):
    for options in (
        {"ACL": "public-read"},
        {"GrantRead": "id=other"},
        {"ServerSideEncryption": "AES256"},
        {"StorageClass": "GLACIER"},
        {"ObjectLockLegalHoldStatus": "ON"},
        {"WebsiteRedirectLocation": "/a"},
        {"WriteOffsetBytes": 1},
    ):
        with fails("NotImplemented"):
            bucket.put("k", **options)
    for method, suffix, headers in (
        ("PUT", "/k?retention", {}),
        ("PUT", "/k?renameObject", {}),
        ("PUT", "/k", {"If-Unmodified-Since": "Thu, 01 Jan 2015 00:00:00 GMT"}),
        ("PUT", "/k", {"Content-Range": "bytes 0-0/9"}),
        ("DELETE", "?policy", {}),
        ("GET", "?website", {}),
        ("POST", "", {}),
    ):
        assert signer.send(method, base + suffix, headers=headers).code == "NotImplemented"
    assert bucket.keys() == []
    bucket.put("k", ACL="private", StorageClass="STANDARD")
    assert (
        signer.send("GET", base + "/k", headers={"x-amz-checksum-crc32": "AAAAAA=="}).status == 200
    )
    assert bucket.get_object_acl(Key="k")["Grants"][0]["Permission"] == "FULL_CONTROL"
    for suffix, code in (
        ("/%ff", "InvalidURI"),
        ("/a%00", "InvalidArgument"),
        ("/" + "k" * 1025, "KeyTooLongError"),
        ("/k?versionId=zz", "InvalidArgument"),
        ("?max-keys=-1", "InvalidArgument"),
        ("?prefix=a&prefix=b", "InvalidArgument"),
    ):
        assert signer.send("GET", base + suffix).code == code, suffix


def test_conditional_reads(bucket):
    etag = bucket.put("k", b"1")["ETag"]
    modified = bucket.head_object(Key="k")["LastModified"]
    assert bucket.get("k", IfMatch=f'"x", {etag}', IfUnmodifiedSince=LONG_AGO) == b"1"
    assert bucket.get("k", IfNoneMatch='"x"', IfModifiedSince=modified) == b"1"
    for code, options in (
        ("PreconditionFailed", {"IfMatch": '"x"'}),
        ("PreconditionFailed", {"IfUnmodifiedSince": LONG_AGO}),
        ("304", {"IfNoneMatch": etag}),
        ("304", {"IfModifiedSince": modified}),
    ):
        with fails(code):
            bucket.get("k", **options)


@pytest.mark.parametrize("size", [10, 5000, 2 * MIB])
def test_one_of_several_racing_conditional_writers_wins(size, signer, base):
    def race(headers, first):
        def put(number):
            return signer.send("PUT", f"{base}/k", bytes([number]) * size, headers)

        with ThreadPoolExecutor(6) as threads:
            replies = list(threads.map(put, range(first, first + 6)))
        statuses = [reply.status for reply in replies]
        assert sorted(statuses) == [200] + [412] * 5
        assert signer.send("GET", f"{base}/k").body[0] == first + statuses.index(200)
        return replies[statuses.index(200)].headers["ETag"]

    race({"If-Match": race({"If-None-Match": "*"}, 0)}, 10)


def test_conditional_writes_and_deletes(bucket):
    with fails("NoSuchKey"):
        bucket.put("k", IfMatch="*")
    etag = bucket.put("k", b"12", IfNoneMatch='"other"')["ETag"]
    for call in (
        lambda: bucket.put("k", IfNoneMatch=etag),
        lambda: bucket.put("k", IfMatch='""'),
        lambda: bucket.copy_object(Key="c", CopySource=f"{bucket.name}/k", CopySourceIfMatch="x"),
        lambda: bucket.delete_object(Key="k", IfMatch='"x"'),
        lambda: bucket.delete_object(Key="k", IfMatchSize=3),
        lambda: bucket.delete_object(Key="k", IfMatchLastModifiedTime=LONG_AGO),
    ):
        with fails("PreconditionFailed"):
            call()
    bucket.put("j", b"12")
    objects = [{"Key": "k", "Size": 3}, {"Key": "j", "ETag": etag}, {"Key": "never"}]
    result = bucket.delete_objects(Delete={"Objects": objects})
    assert [each["Key"] for each in result["Deleted"]] == ["j", "never"]
    assert [(it["Key"], it["Code"]) for it in result["Errors"]] == [("k", "PreconditionFailed")]
    assert bucket.keys() == ["k"]


def test_concurrent_small_requests_get_their_own_results(bucket, signer, base):
    def work(number):
        url, data = f"{base}/{number}", b"%d" % number * (number * 20)
        assert signer.send("GET", url).code == "NoSuchKey"
        assert signer.send("PUT", url, data).status == 200
        assert signer.send("PUT", url, b"x", {"If-None-Match": "*"}).status == 412
        assert signer.send("GET", url).body == data
        assert signer.send("DELETE", url).status == 204

    with ThreadPoolExecutor(16) as threads:
        list(threads.map(work, range(64)))
    assert bucket.keys() == []


def test_copy(bucket, library):
    data, source = bytes(range(256)) * 100, f"{bucket.name}/a b+%"
    etag = bucket.put("a b+%", data, ContentType="a/b", Metadata={"m": "1"}, Tagging="t=1")["ETag"]
    assert bucket.copy_object(Key="c", CopySource=source)["CopyObjectResult"]["ETag"] == etag
    found = bucket.get_object(Key="c", ChecksumMode="ENABLED")
    assert (found["ContentType"], found["Metadata"], found["TagCount"]) == ("a/b", {"m": "1"}, 1)
    assert found["Body"].read() == data and "ChecksumCRC32" in found
    with fails("InvalidRequest"):
        bucket.copy_object(Key="a b+%", CopySource=source)
    replace = {"MetadataDirective": "REPLACE", "TaggingDirective": "REPLACE"}
    bucket.copy_object(Key="a b+%", CopySource=source, ChecksumAlgorithm="SHA1", **replace)
    found = bucket.get_object(Key="a b+%", ChecksumMode="ENABLED")
    assert found["Body"].read() == data and "ChecksumSHA1" in found
    assert found["Metadata"] == {} and "TagCount" not in found
    for missing, code in ((f"{bucket.name}/none", "NoSuchKey"), ("none/a", "NoSuchBucket")):
        with fails(code):
            bucket.copy_object(Key="c", CopySource=missing)


def test_a_copy_takes_one_version_of_a_source_that_is_being_replaced(bucket, signer, base):
    def replace(number):
        signer.send("PUT", f"{base}/k", b"%d" % number * 2000, {"x-amz-meta-n": str(number)})

    replace(0)
    with ThreadPoolExecutor(1) as thread:
        replaced = [thread.submit(replace, number) for number in range(1, 10)]
        while not replaced[-1].done():
            bucket.copy_object(Key="c", CopySource=f"{bucket.name}/k")
            found = bucket.get_object(Key="c")
            assert found["Body"].read().decode() == found["Metadata"]["n"] * 2000


def test_versions(bucket):
    assert "VersionId" not in bucket.put("k", b"null")
    bucket.versioned()
    assert bucket.get_bucket_versioning()["Status"] == "Enabled"
    first, second = (bucket.put("k", data)["VersionId"] for data in (b"1", b"2"))
    marker = bucket.delete_object(Key="k")
    assert marker["DeleteMarker"] and bucket.keys() == []
    with fails("NoSuchKey") as caught:
        bucket.get("k")
    assert caught.value.response["ResponseMetadata"]["HTTPHeaders"]["x-amz-delete-marker"] == "true"
    with fails("MethodNotAllowed"):
        bucket.get("k", VersionId=marker["VersionId"])
    pages = bucket.pages("list_object_versions", 1)
    assert pages[0]["DeleteMarkers"][0]["IsLatest"]
    assert [page["Versions"][0]["VersionId"] for page in pages[1:]] == [second, first, "null"]
    assert [bucket.get("k", VersionId=it) for it in (first, "null")] == [b"1", b"null"]
    with fails("BucketNotEmpty"):
        bucket.delete_bucket()
    bucket.delete_object(Key="k", VersionId=marker["VersionId"])
    assert bucket.get("k") == b"2"
    bucket.copy_object(Key="k", CopySource={"Bucket": bucket.name, "Key": "k", "VersionId": first})
    assert bucket.get("k") == b"1"
    bucket.delete_object(Key="k", VersionId=second)
    with fails("NoSuchVersion"):
        bucket.get("k", VersionId=second)
    bucket.versioned("Suspended")
    bucket.put("k", b"new")
    assert bucket.get("k", VersionId="null") == b"new"


def test_files_of_other_protocols_are_objects(bucket, library, base, signer):
    volume = library.volume(bucket.name)
    volume.put("dir/page.html", b"hello", metadata={"Note": "ü\r\nx", "bad name": "1"})
    volume.mkdir("empty")
    assert bucket.keys() == ["dir/page.html", "empty/"]
    for entry in bucket.list_objects_v2()["Contents"]:
        found = bucket.head_object(Key=entry["Key"])
        assert (found["ETag"], found["ContentLength"]) == (entry["ETag"], entry["Size"])
        assert found["LastModified"] == entry["LastModified"]
    found = bucket.head_object(Key="dir/page.html")
    assert found["ContentType"] == "text/html" and found["MissingMeta"] == 1
    assert found["Metadata"] == {"note": "=?UTF-8?B?w7wNCng=?="}
    assert "-" in found["ETag"], "clients take 32 plain digits for an MD5"
    assert [signer.send("HEAD", f"{base}/{it}").status for it in ("dir", "dir/", "empty")] == [
        404
    ] * 3
    etag = bucket.put("k", b"before")["ETag"]
    volume.write("k", 0, b"after!")
    changed = bucket.get_object(Key="k", ChecksumMode="ENABLED")
    assert changed["Body"].read() == b"after!" and changed["ETag"] != etag
    assert "ChecksumCRC32" not in changed
    volume.snapshot("monday")
    bucket.put("k", b"later")
    assert signer.send("GET", f"{base}%40monday/k").body == b"after!"


def test_a_download_keeps_its_version(bucket):
    bucket.put("k", b"a" * (20 * MIB))
    body = bucket.get_object(Key="k")["Body"]
    bucket.put("k", b"b")
    assert body.read() == b"a" * (20 * MIB)
    assert (
        send("GET", bucket.url("get_object", "k"), headers={"Range": "bytes=0-0,2-3"}).body == b"b"
    )
