"""The extended attributes that a gateway stores with a multipart upload and its parts."""

from __future__ import annotations

from collections.abc import Mapping

from holdfast import PartInfo, UploadInfo
from holdfast_gateways.s3.call import Call
from holdfast_gateways.s3.objects.content import Content
from holdfast_gateways.s3.payload.checksums import Algorithm
from holdfast_gateways.s3.protocol.errors import S3Error, invalid_argument
from holdfast_kvstore.objects.limits import PARTS_MAX

UPLOAD_XATTR = "s3.upload"
"""The attribute with the id of an object's upload, which identifies a repeated completion."""


def checksum_of(upload: UploadInfo) -> Content:
    """Returns the algorithm and the type of checksum that the upload was created with."""
    return Content.load(upload.xattrs, "")


def part_xattrs(algorithm: Algorithm | None, digest: bytes) -> Mapping[str, bytes]:
    """Returns the extended attributes of a part with this checksum."""
    return {} if algorithm is None else {f"s3.{algorithm.name}": digest}


def digest_of(part: PartInfo, algorithm: Algorithm) -> bytes:
    """Returns a part's digest for an algorithm, or empty bytes if it has none."""
    return part.xattrs.get(f"s3.{algorithm.name}", b"")


def part_number(call: Call) -> int:
    """Returns the request's part number. Raises InvalidArgument."""
    number = call.request.integer("partNumber", 0)
    if not 1 <= number <= PARTS_MAX:
        raise invalid_argument("partNumber", number, f"must be 1 to {PARTS_MAX}")
    return number


async def describe(call: Call, *, parts: bool) -> tuple[UploadInfo, list[PartInfo]]:
    """Returns the upload that the request names, and if asked for, its parts."""
    upload_id = call.query["uploadId"]
    if not (upload_id.isascii() and upload_id.isalnum() and len(upload_id) <= 64):
        raise S3Error("NoSuchUpload", "the upload id is not valid")
    return await call.on_volume(
        lambda volume: volume.objects.uploads.describe(call.key, upload_id, parts=parts)
    )
