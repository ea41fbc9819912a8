"""Multipart uploads."""

import base64
import hashlib
import io
import random
import zlib
from concurrent.futures import ThreadPoolExecutor

from boto3.s3.transfer import TransferConfig
from botocore.exceptions import ClientError

from tests.support.s3.clients import MIB, fails

FIRST = random.Random(0).randbytes(5 * MIB)


class Upload:
    def __init__(self, bucket, key="k", **options):
        self.bucket = bucket
        self.id = bucket.create_multipart_upload(Key=key, **options)["UploadId"]
        self.names = {"Key": key, "UploadId": self.id}

    def put(self, number, data, **options):
        reply = self.bucket.upload_part(PartNumber=number, Body=data, **self.names, **options)
        return {"PartNumber": number, "ETag": reply["ETag"]}

    def copy(self, number, source, **options):
        source = f"{self.bucket.name}/{source}"
        reply = self.bucket.upload_part_copy(
            PartNumber=number, CopySource=source, **self.names, **options
        )
        return {"PartNumber": number, **reply["CopyPartResult"], "LastModified": None}

    def complete(self, *parts, **options):
        parts = [{name: value for name, value in part.items() if value} for part in parts]
        return self.bucket.complete_multipart_upload(
            MultipartUpload={"Parts": parts}, **self.names, **options
        )


def test_boto3s_transfers(bucket):
    data, config = FIRST + b"rest", TransferConfig(5 * MIB, multipart_chunksize=5 * MIB)
    bucket.upload_fileobj(
        io.BytesIO(data), Key="k", Config=config, ExtraArgs={"ContentType": "a/b"}
    )
    digests = hashlib.md5(FIRST).digest() + hashlib.md5(b"rest").digest()
    found = bucket.head_object(Key="k", ChecksumMode="ENABLED")
    assert found["ETag"] == f'"{hashlib.md5(digests).hexdigest()}-2"'
    assert found["ContentType"] == "a/b" and found["ChecksumCRC32"].endswith("-2")
    bucket.copy({"Bucket": bucket.name, "Key": "k"}, Key="c", Config=config)
    bucket.download_fileobj(Key="c", Fileobj=(copied := io.BytesIO()), Config=config)
    assert copied.getvalue() == data
    part = bucket.get_object(Key="k", PartNumber=2)
    assert (part["Body"].read(), part["PartsCount"]) == (b"rest", 2)
    parts = bucket.get_object_attributes(Key="k", ObjectAttributes=["ObjectParts"])["ObjectParts"]
    assert [part["Size"] for part in parts["Parts"]] == [5 * MIB, 4]


def test_copied_parts_have_checksums(bucket):
    bucket.put("large", FIRST)
    bucket.put("tiny", b"0123456789")
    upload = Upload(bucket, ChecksumAlgorithm="CRC32", ChecksumType="FULL_OBJECT")
    parts = upload.copy(1, "large"), upload.copy(7, "tiny", CopySourceRange="bytes=2-4")
    with fails("InvalidRange"):
        upload.copy(8, "tiny", CopySourceRange="bytes=2-10")
    with fails("InvalidRequest", "must be CRC32"):
        upload.put(8, b"1", ChecksumAlgorithm="SHA1")
    with fails("BadDigest"):
        upload.complete(*parts, ChecksumCRC32="AAAAAA==")
    checksum = base64.b64encode(zlib.crc32(FIRST + b"234").to_bytes(4)).decode()
    assert upload.complete(*parts, ChecksumCRC32=checksum)["ChecksumCRC32"] == checksum
    assert bucket.get("k") == FIRST + b"234"


def test_completion_checks_its_parts_and_can_be_repeated(bucket):
    bucket.put("k", b"old")
    upload = Upload(bucket)
    replaced, small, last = upload.put(1, b"0"), upload.put(1, b"1"), upload.put(2, b"2")
    for code, parts, options in (
        ("InvalidPart", [replaced], {}),
        ("InvalidPart", [{"PartNumber": 3, "ETag": last["ETag"]}], {}),
        ("InvalidPartOrder", [last, small], {}),
        ("EntityTooSmall", [small, last], {}),
        ("PreconditionFailed", [last], {"IfNoneMatch": "*"}),
        ("InvalidRequest", [last], {"MpuObjectSize": 2}),
    ):
        with fails(code):
            upload.complete(*parts, **options)
    assert bucket.get("k") == b"old"
    assert upload.complete(last)["ETag"] == upload.complete(last)["ETag"]
    for call in (
        lambda: upload.complete(small),
        lambda: upload.put(1, b"late"),
        lambda: upload.put(1, FIRST),
        lambda: bucket.abort_multipart_upload(**upload.names),
    ):
        with fails("NoSuchUpload"):
            call()
    assert bucket.get("k") == b"2"


def test_races_of_completing_aborting_and_replacing_lose_no_data_and_no_space(bucket, library):
    def attempt(call):
        try:
            return call()
        except ClientError as error:
            assert error.response["Error"]["Code"] in ("NoSuchUpload", "InvalidPart")  # noqa: PT017
            return None

    def race(number, threads):
        upload, data = Upload(bucket, f"k{number}"), bytes([number]) * 5000
        part = upload.put(1, data)
        calls = [lambda: upload.complete(part)] * 2 + [lambda: upload.put(1, b"other" * 999)]
        calls.insert(number % 4, lambda: attempt(abort) and None)

        def abort():
            return bucket.abort_multipart_upload(**upload.names)

        results = [it for it in threads.map(attempt, calls) if it and "Key" in it]
        attempt(abort)
        assert bucket.keys(Prefix=f"k{number}") == [f"k{number}"] * bool(results)
        assert not results or bucket.get(f"k{number}") == data

    with ThreadPoolExecutor(4) as threads:
        for number in range(8):
            race(number, threads)
    volume = library.volume(bucket.name)
    assert volume.check().ok and volume.info().upload_bytes == 0


def test_listing_uploads_and_parts(bucket):
    uploads = [Upload(bucket, key) for key in ("b", "a/2", "a/1", "b", "c")]
    pages = bucket.pages("list_multipart_uploads", 2)
    found = [(each["Key"], each["UploadId"]) for page in pages for each in page["Uploads"]]
    assert [key for key, _ in found] == ["a/1", "a/2", "b", "b", "c"]
    assert {upload_id for _, upload_id in found} == {upload.id for upload in uploads}
    page = bucket.list_multipart_uploads(Delimiter="/", MaxUploads=2)
    assert page["CommonPrefixes"] == [{"Prefix": "a/"}] and page["IsTruncated"]
    for number in (9, 2, 10_000):
        uploads[0].put(number, b"x" * number)
    pages = bucket.pages("list_parts", 2, **uploads[0].names)
    assert [[part["Size"] for part in page["Parts"]] for page in pages] == [[2, 9], [10_000]]
    with fails("InvalidArgument"):
        uploads[0].put(10_001, b"")
