"""Uploads, copies and lists the parts of a multipart upload."""

from __future__ import annotations

import re
from functools import partial

from holdfast import PartInfo
from holdfast_gateways.runtime.dates import iso_date
from holdfast_gateways.s3.call import Call
from holdfast_gateways.s3.objects import copy_source, multipart, writing
from holdfast_gateways.s3.objects.attributes import quoted
from holdfast_gateways.s3.objects.copy_source import Source
from holdfast_gateways.s3.payload.checksums import ALGORITHMS, encoded
from holdfast_gateways.s3.protocol.errors import S3Error, invalid_argument
from holdfast_gateways.s3.protocol.xml_writer import document, element, fields
from holdfast_gateways.s3.routing import operation
from holdfast_kvstore.runtime.http import Response
from holdfast_kvstore.runtime.waiting import on_loop

_RANGE_HEADER = "x-amz-copy-source-range"
_RANGE = re.compile(r"bytes=([0-9]{1,18})-([0-9]{1,18})")
_PAGE_MAX = 1000


@operation("UploadPart", "PUT /bucket/key uploadId", ["partNumber"])
async def upload_part(call: Call) -> Response:
    """Stores a part of an upload, replacing any part with the same number."""
    size = writing.expected_size(call)
    body, number = call.body, multipart.part_number(call)
    upload, _ = await multipart.describe(call, parts=False)
    if (algorithm := multipart.checksum_of(upload).algorithm) is not None:
        body.compute(algorithm)
    writer = await call.on_volume(
        lambda volume: call.keep(
            volume.objects.uploads.part_writer(call.key, upload.id, number, size=size)
        )
    )
    await writing.receive(call, writer)
    etag, xattrs = body.md5.hexdigest(), multipart.part_xattrs(body.algorithm, body.checksum)
    await on_loop(lambda: writer.commit(etag=etag, xattrs=xattrs))
    headers = {body.algorithm.header: encoded(body.checksum)} if body.algorithm else {}
    return Response(200, {"ETag": quoted(etag), **headers})


@operation(
    "UploadPartCopy",
    "PUT /bucket/key uploadId x-amz-copy-source",
    ["partNumber"],
    [*copy_source.HEADERS, _RANGE_HEADER],
)
async def upload_part_copy(call: Call) -> Response:
    """Copies a range into a part. The data is shared, and read only to compute a checksum."""
    return await copy_source.with_source(call, partial(_copy, call))


async def _copy(call: Call, source: Source) -> Response:
    number = multipart.part_number(call)
    upload, _ = await multipart.describe(call, parts=False)
    start, end = _copied_range(call.headers.get(_RANGE_HEADER), source.file.info.size)
    algorithm, digest = multipart.checksum_of(upload).algorithm, b""
    if algorithm is not None:
        digest = await source.digest(algorithm.new(), start, end)
    xattrs = multipart.part_xattrs(algorithm, digest)
    part = await call.on_volume(
        lambda volume: volume.objects.uploads.copy_part(
            source.reference, start, end - start, call.key, upload.id, number, xattrs=xattrs
        )
    )
    return document("CopyPartResult", _described(part))


@operation("ListParts", "GET /bucket/key uploadId", ["max-parts", "part-number-marker"])
async def list_parts(call: Call) -> Response:
    """Lists the parts by number."""
    limit = call.request.integer("max-parts", _PAGE_MAX, _PAGE_MAX)
    marker = call.request.integer("part-number-marker", 0)
    upload, parts = await multipart.describe(call, parts=True)
    rest, checksum = [it for it in parts if it.number > marker], multipart.checksum_of(upload)
    page = rest[:limit]
    head = fields(
        Bucket=call.bucket,
        Key=call.key,
        UploadId=upload.id,
        StorageClass="STANDARD",
        PartNumberMarker=marker,
        NextPartNumberMarker=page[-1].number if page else marker,
        MaxParts=limit,
        IsTruncated=len(rest) > limit > 0,
    )
    if checksum.algorithm is not None:
        head += fields(ChecksumAlgorithm=checksum.algorithm.name, ChecksumType=checksum.kind)
    entries = [
        element("Part", fields(PartNumber=part.number, Size=part.size), _described(part))
        for part in page
    ]
    return document("ListPartsResult", head, call.owner("Initiator"), call.owner(), *entries)


def _described(part: PartInfo) -> str:
    digests = {it.element: multipart.digest_of(part, it) for it in ALGORITHMS.values()}
    return fields(
        ETag=quoted(part.etag),
        LastModified=iso_date(part.mtime_ns // 1_000_000_000),
        **{name: encoded(digest) for name, digest in digests.items() if digest},
    )


def _copied_range(header: str | None, size: int) -> tuple[int, int]:
    if header is None:
        return 0, size
    found = _RANGE.fullmatch(header)
    if found is None or int(found[1]) > int(found[2]):
        raise invalid_argument(_RANGE_HEADER, header, "must be bytes=FIRST-LAST")
    if int(found[2]) >= size:
        message = f"the range ends beyond the source's {size} bytes"
        raise S3Error("InvalidRange", message, RangeRequested=header, ActualObjectSize=size)
    return int(found[1]), int(found[2]) + 1
