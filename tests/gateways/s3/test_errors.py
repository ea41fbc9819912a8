"""Errors have the elements from which programs learn more than the code."""

from types import SimpleNamespace
from xml.etree import ElementTree as ET

import pytest
from botocore.exceptions import ClientError

from tests.support.s3.clients import Signer, send


def elements(reply):
    return {it.tag: it.text for it in ET.fromstring(reply.body)}


def test_errors_name_what_they_are_about(bucket, base, signer):
    bucket.put("empty")
    name, copy = bucket.name, "x-amz-copy-source"
    for request_line, headers, expected in (
        ("GET /empty", {"Range": "bytes=0-7"}, {"ActualObjectSize": "0"}),
        ("GET /empty", {"Range": "bytes=0-7"}, {"RangeRequested": "bytes=0-7"}),
        ("GET /empty?partNumber=2", {}, {"PartNumberRequested": "2", "ActualPartCount": "1"}),
        ("GET /a%26b", {}, {"Code": "NoSuchKey", "Key": "a&b"}),
        ("GET /a%01b", {}, {"Code": "NoSuchKey"}),
        ("GET -absent/key", {}, {"Code": "NoSuchBucket", "BucketName": f"{name}-absent"}),
        ("PUT /copy", {copy: f"{name}/source"}, {"Code": "NoSuchKey", "Key": "source"}),
        ("PUT /copy", {copy: "absent/source"}, {"Code": "NoSuchBucket", "BucketName": "absent"}),
        ("GET /empty?uploadId=u1", {}, {"Code": "NoSuchUpload", "UploadId": "u1"}),
        ("DELETE ?", {}, {"Code": "BucketNotEmpty", "BucketName": name}),
        ("GET ?cors", {}, {"Code": "NoSuchCORSConfiguration", "BucketName": name}),
        ("PUT /empty", {"If-None-Match": "*"}, {"Condition": "If-None-Match"}),
        ("PUT /key", {"x-amz-grant-read": "id=1"}, {"Header": "x-amz-grant-read"}),
        ("GET ?max-keys=x", {}, {"ArgumentName": "max-keys", "ArgumentValue": "x"}),
        (f"GET /{'k' * 1025}", {}, {"Size": "1025", "MaxSizeAllowed": "1024"}),
        ("PATCH /key", {}, {"Method": "PATCH", "ResourceType": "OBJECT"}),
    ):
        method, suffix = request_line.split()
        found = elements(signer.send(method, base + suffix, headers=headers))
        assert found.items() >= expected.items() and found["RequestId"] and found["HostId"]


def test_errors_of_a_completion_name_the_part(bucket):
    upload = {"Key": "key", "UploadId": bucket.create_multipart_upload(Key="key")["UploadId"]}
    parts = [
        {"PartNumber": it, "ETag": bucket.upload_part(**upload, PartNumber=it, Body=b"x")["ETag"]}
        for it in (1, 2)
    ]
    for named, expected in (
        (parts, {"ProposedSize": "1", "MinSizeAllowed": "5242880", "PartNumber": "1"}),
        ([{"PartNumber": 3, "ETag": "00"}], {"UploadId": upload["UploadId"], "PartNumber": "3"}),
    ):
        with pytest.raises(ClientError) as caught:
            bucket.complete_multipart_upload(**upload, MultipartUpload={"Parts": named})
        assert caught.value.response["Error"].items() >= expected.items()


def test_a_refused_signature_shows_what_was_signed_but_no_header(base, key, bucket):
    wrong = Signer(SimpleNamespace(id=key.id, secret="wrong"))
    reply = wrong.send("GET", base, headers={"x-amz-meta-of-a-proxy": "internal"})
    found = elements(reply)
    assert found["AWSAccessKeyId"] == key.id and b"internal" not in reply.body
    assert found["StringToSign"].startswith("AWS4-HMAC-SHA256\n")
    expired = elements(send("GET", bucket.url("get_object", "key", -1)))
    assert expired["Expires"] < expired["ServerTime"]
