"""Uploads from a browser's form, with the policies that boto3 signs."""

import base64
import hashlib
import hmac
import json
from datetime import UTC, datetime, timedelta
from random import Random

import pytest

from tests.support.s3.clients import MIB, form, own_gateway, send


@pytest.fixture(params=[None, "s3v4"])
def sign(request, key, bucket_as):
    """Returns the fields of a form. By default, boto3 signs with version 2."""
    bucket = bucket_as(key, signature_version=request.param)

    def fields(name, given=None, *conditions, **options):
        conditions = [*conditions, *({name: value} for name, value in (given or {}).items())]
        signed = bucket.generate_presigned_post(
            Key=name, Fields=given, Conditions=conditions, **options
        )["fields"]
        assert ("signature" in signed) == (request.param is None)
        return signed

    return fields


def post(url, fields, content=b"data", name="file.txt", headers=None):
    body, own = form(fields, content, name)
    return send("POST", url, body, own | (headers or {}))


def test_a_form_stores_its_file_with_the_fields_and_not_the_requests_headers(sign, base, bucket):
    content = Random(0).randbytes(9 * MIB) + b"\r\n--\r\n"
    tagging = "<Tagging><TagSet><Tag><Key>a b</Key><Value>+</Value></Tag></TagSet></Tagging>"
    given = {"Content-Type": "image/png", "x-amz-meta-by": "form", "tagging": tagging}
    unsigned = {"Content-Encoding": "gzip", "x-amz-meta-by": "header", "Origin": "http://a.test"}
    reply = post(base, sign("in/${filename}", given), content, "C:\\photos\\ü &.png", unsigned)
    assert (reply.status, reply.headers["Location"]) == (204, f"{base}/in/%C3%BC%20%26.png")
    assert "Access-Control-Allow-Origin" not in reply.headers
    found = bucket.get_object(Key="in/ü &.png")
    assert found["Body"].read() == content and "ContentEncoding" not in found
    assert (found["ContentType"], found["Metadata"]) == ("image/png", {"by": "form"})
    assert found["ETag"] == reply.headers["ETag"] == f'"{hashlib.md5(content).hexdigest()}"'
    assert bucket.get_object_tagging(Key="in/ü &.png")["TagSet"] == [{"Key": "a b", "Value": "+"}]


def test_the_form_chooses_the_response(sign, base, bucket):
    reply = post(base, sign("a", {"success_action_status": "201"}), b"")
    assert reply.status == 201 and b"<Key>a</Key>" in reply.body and bucket.get("a") == b""
    reply = post(base, sign("b", {"success_action_redirect": "http://a.test/done?id=1#top"}))
    query = f"bucket={bucket.name}&key=b&etag=%22{hashlib.md5(b'data').hexdigest()}%22"
    assert reply.status == 303
    assert reply.headers["Location"] == f"http://a.test/done?id=1&{query}#top"
    assert post(base, sign("c", {"success_action_redirect": "http://a\r\nb: c"})).status == 204


def test_what_the_policy_does_not_permit_stores_nothing(sign, base, bucket):
    conditions = ["content-length-range", 2, 4], ["starts-with", "$Content-Type", "image/"]
    fields = sign("in/${filename}", None, *conditions) | {"Content-Type": "image/png"}
    for changed, content, code in (
        ({"key": "out/a"}, b"data", "AccessDenied"),
        ({"Content-Type": "image/png, text/html"}, b"data", "AccessDenied"),
        ({"x-amz-meta-extra": "1"}, b"data", "AccessDenied"),
        ({"policy": sign("out/a")["policy"], "key": "out/a"}, b"data", "SignatureDoesNotMatch"),
        ({"x-amz-checksum-crc32": "AAAAAA=="}, b"data", "BadDigest"),
        ({"KEY": "out/a"}, b"data", "InvalidArgument"),
        ({"x-ignore-a": "a" * 70_000}, b"data", "MaxPostPreDataLengthExceededError"),
        ({}, b"large", "EntityTooLarge"),
        ({}, b"s", "EntityTooSmall"),
    ):
        assert post(base, fields | changed, content).code == code, changed.keys()
    assert post(f"{base}-other", fields).code == "AccessDenied"
    assert post(base, {"key": "a"}).code == "AccessDenied"
    assert b"expired" in post(base, sign("a", ExpiresIn=-1)).body
    assert post(base, sign("a", {"x-amz-server-side-encryption": "AES256"})).status == 501
    assert post(base, sign("a", {"Content-Type": "a\r\nb: c"})).code == "InvalidArgument"
    body, headers = form(fields, b"data")
    for end in (0, 100, body.index(b"\r\n\r\ndata") + 7):
        assert send("POST", base, body[:end], headers).code == "MalformedPOSTRequest"
    assert bucket.keys() == []
    assert post(base, fields).status == 204


def test_a_malformed_policy_is_named(key, base, bucket):
    tomorrow = f"{datetime.now(UTC) + timedelta(1):%Y-%m-%dT%H:%M:%SZ}"
    conditions = ({}, ["in", "$key", "a"], ["content-length-range", 1], ["eq", "key", "a"], 7)
    for text in (
        *(json.dumps({"expiration": tomorrow, "conditions": [it]}) for it in conditions),
        json.dumps({"expiration": "tomorrow", "conditions": []}),
        *("{}", "[", "[" * 10_000),
    ):
        policy = base64.b64encode(text.encode())
        signature = base64.b64encode(hmac.digest(key.secret.encode(), policy, "sha1"))
        fields = {"key": "a", "AWSAccessKeyId": key.id, "policy": policy, "signature": signature}
        assert post(base, fields).code == "InvalidPolicyDocument", text[:100]


def test_an_unsigned_form_needs_a_bucket_that_anyone_may_write(served, key, bucket, bucket_as):
    with own_gateway(served, anonymous_key=key.id) as address:
        url = f"http://{address}/{bucket.name}"
        assert post(url, {"key": "a"}).code == "AccessDenied"
        bucket_as(key, f"http://{address}").put_bucket_acl(ACL="public-read-write")
        assert post(url, {"key": "a"}, headers={"Origin": "http://a.test"}).status == 403
        assert post(url, {"key": "b"}).status == 204
    assert bucket.keys() == ["b"]
