"""Creates, completes and aborts multipart uploads."""

from __future__ import annotations

import asyncio
import contextlib
from itertools import pairwise
from typing import NamedTuple

from holdfast import ObjectInfo, PartInfo, UploadInfo
from holdfast.errors import NotFound, PermissionDenied
from holdfast_gateways.s3.auth import public_access
from holdfast_gateways.s3.call import Call
from holdfast_gateways.s3.objects import attributes, conditions, multipart, reading
from holdfast_gateways.s3.objects.content import XATTR, Content
from holdfast_gateways.s3.payload import checksums
from holdfast_gateways.s3.payload.checksums import ALGORITHMS, COMPOSITE, FULL_OBJECT, Algorithm
from holdfast_gateways.s3.protocol.errors import S3Error
from holdfast_gateways.s3.protocol.request import whole_number
from holdfast_gateways.s3.protocol.xml_reader import Node, malformed
from holdfast_gateways.s3.protocol.xml_writer import document, fields
from holdfast_gateways.s3.routing import operation
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.http import Response

_PART_BYTES_MIN = 5 << 20
_ALGORITHM, _TYPE, _SIZE = "x-amz-checksum-algorithm", "x-amz-checksum-type", "x-amz-mp-object-size"
_BY_ELEMENT = {each.element: each for each in ALGORITHMS.values()}


class _NamedPart(NamedTuple):
    number: int
    etag: str
    checksums: dict[Algorithm, str]


@operation(
    "CreateMultipartUpload",
    "POST /bucket/key uploads",
    headers=[*attributes.HEADERS, _ALGORITHM, _TYPE],
)
async def create_multipart_upload(call: Call) -> Response:
    """Starts an upload, and stores with it the attributes of the future object."""
    (given, xattrs), headers = attributes.from_headers(call.headers), {}
    xattrs |= public_access.xattrs_for(call)
    if _ALGORITHM in call.headers:
        algorithm = checksums.algorithm_named(call.headers[_ALGORITHM])
        kind = _checked_type(algorithm, call.headers.get(_TYPE, algorithm.types[0]))
        xattrs |= Content(algorithm, kind=kind).xattrs("")
        headers = {_ALGORITHM: algorithm.name, _TYPE: kind}
    elif _TYPE in call.headers:
        raise S3Error("InvalidRequest", f"{_TYPE} needs {_ALGORITHM}")
    given["xattrs"] = xattrs
    upload = await call.on_volume(lambda volume: volume.objects.uploads.create(call.key, **given))
    result = fields(Bucket=call.bucket, Key=call.key, UploadId=upload.id)
    return document("InitiateMultipartUploadResult", result, headers=headers)


@operation("AbortMultipartUpload", "DELETE /bucket/key uploadId")
async def abort_multipart_upload(call: Call) -> Response:
    """Drops the upload and its parts."""
    upload, _ = await multipart.describe(call, parts=False)
    await call.on_volume(lambda volume: volume.objects.uploads.abort(call.key, upload.id))
    return Response(204)


@operation(
    "CompleteMultipartUpload",
    "POST /bucket/key uploadId",
    headers=[*conditions.WRITE_HEADERS, _TYPE, _SIZE],
)
async def complete_multipart_upload(call: Call) -> Response:
    """Joins the parts into an object atomically, if they have the ETags that the request lists."""
    # Here, the checksum headers describe the object instead of the request's body.
    expected = {
        it: call.headers.pop(it.header) for it in ALGORITHMS.values() if it.header in call.headers
    }
    call.headers.pop("x-amz-sdk-checksum-algorithm", None)
    named = await asyncio.to_thread(_named_parts, await call.xml("CompleteMultipartUpload"))
    etag = _etag_of(named)
    try:
        info = await _complete(call, named, etag, expected)
    except NotFound as error:
        if error.reason is not Reason.NO_UPLOAD or not (done := await _completed(call, etag)):
            raise
        info = done
    exchange = call.request.exchange
    result = fields(
        Location=f"http{'s' * exchange.is_tls}://{call.headers.get('host', '')}{exchange.path}",
        Bucket=call.bucket,
        Key=call.key,
        ETag=attributes.quoted(etag),
        **Content.load(info.xattrs, etag).elements(),
    )
    return document(
        "CompleteMultipartUploadResult", result, headers=attributes.version_header(info)
    )


async def _complete(
    call: Call, named: list[_NamedPart], etag: str, expected: dict[Algorithm, str]
) -> ObjectInfo:
    upload, stored = await multipart.describe(call, parts=True)
    parts = _chosen_parts(named, {part.number: part for part in stored})
    size = sum(part.size for part in parts)
    if _SIZE in call.headers and whole_number(_SIZE, call.headers[_SIZE]) != size:
        raise S3Error("InvalidRequest", f"{_SIZE} is not the {size} bytes of the parts")
    content = _content_of(upload, parts, expected, call.headers.get(_TYPE))
    xattrs = {XATTR: content.xattrs(etag)[XATTR], multipart.UPLOAD_XATTR: upload.id.encode()}
    pairs, required = [(it.number, it.etag) for it in parts], await conditions.of_write(call)
    return await call.on_volume(
        lambda volume: volume.objects.uploads.complete(
            call.key, upload.id, pairs, etag=etag, xattrs=xattrs, **required
        )
    )


async def _completed(call: Call, etag: str) -> ObjectInfo | None:
    """Returns the object if this upload already created it, as when a client retries."""
    with contextlib.suppress(NotFound, PermissionDenied):
        info = await reading.stat(call)
        upload_id = info.xattrs.get(multipart.UPLOAD_XATTR)
        if (upload_id, info.etag) == (call.query["uploadId"].encode(), etag):
            return info
    return None


def _named_parts(root: Node) -> list[_NamedPart]:
    parts: list[_NamedPart] = []
    for node in root.allow("Part").children:
        number = node.allow("PartNumber", "ETag", *_BY_ELEMENT).integer_of("PartNumber")
        if number is None:
            raise malformed("a Part has no PartNumber")
        found = {_BY_ELEMENT[it.name]: it.text for it in node.children if it.name in _BY_ELEMENT}
        part = _NamedPart(number, conditions.unquoted(node.child("ETag").text), found)
        if parts and parts[-1].number == number and parts[-1].etag != part.etag:
            # The client uploaded this part twice and lists both ETags. The later one counts.
            parts.pop()
        parts.append(part)
    if not parts:
        raise malformed("it names no part")
    if any(first.number >= second.number for first, second in pairwise(parts)):
        raise S3Error("InvalidPartOrder", "the parts must be named in ascending order")
    return parts


def _etag_of(parts: list[_NamedPart]) -> str:
    md5 = checksums.new_md5()
    for part in parts:
        try:
            md5.update(bytes.fromhex(part.etag))
        except ValueError:  # A part from another protocol has an ETag that is not hex.
            md5.update(part.etag.encode())
    return f"{md5.hexdigest()}-{len(parts)}"


def _chosen_parts(named: list[_NamedPart], stored: dict[int, PartInfo]) -> list[PartInfo]:
    for number, etag, expected in named:
        if number not in stored or stored[number].etag != etag:
            message = f"part {number} was not uploaded, or has another ETag"
            raise S3Error("InvalidPart", message, PartNumber=number, ETag=etag)
        for algorithm, checksum in expected.items():
            digest = multipart.digest_of(stored[number], algorithm)
            if checksum not in ("", checksums.encoded(digest)):
                message = f"part {number} has another {algorithm.element}"
                raise S3Error("InvalidPart", message, PartNumber=number, ETag=etag)
    parts = [stored[each.number] for each in named]
    for part in parts[:-1]:
        if part.size < _PART_BYTES_MIN:
            raise S3Error(
                "EntityTooSmall",
                f"part {part.number} is below 5 MiB, and not the last",
                ProposedSize=part.size,
                MinSizeAllowed=_PART_BYTES_MIN,
                PartNumber=part.number,
                ETag=part.etag,
            )
    return parts


def _content_of(
    upload: UploadInfo, parts: list[PartInfo], expected: dict[Algorithm, str], kind: str | None
) -> Content:
    """Returns the object's checksum and parts, if they are what the request expects."""
    declared, sizes = multipart.checksum_of(upload), [part.size for part in parts]
    algorithm = declared.algorithm or next(iter(expected), None)
    if algorithm is None:
        return Content(part_sizes=sizes)
    wanted = expected.get(algorithm)
    if declared.algorithm is None:
        kind = _checked_type(algorithm, kind or (COMPOSITE if "-" in str(wanted) else FULL_OBJECT))
    elif kind in (None, declared.kind):
        kind = _checked_type(algorithm, declared.kind)
    else:
        raise S3Error("InvalidRequest", f"the upload's type of checksum is {declared.kind}")
    digests = [multipart.digest_of(part, algorithm) for part in parts]
    if not all(digests) or expected.keys() - {algorithm}:
        raise S3Error("InvalidRequest", f"the object and each part need a {algorithm.element}")
    checksum = algorithm.of_parts(kind, list(zip(digests, sizes, strict=True)))
    if wanted not in (None, checksum, checksum.partition("-")[0]):
        raise S3Error("BadDigest", f"{algorithm.header} does not match the parts")
    return Content(algorithm, checksum, kind, sizes, b"".join(digests))


def _checked_type(algorithm: Algorithm, kind: str) -> str:
    if kind not in algorithm.types:
        raise S3Error("InvalidRequest", f"{algorithm.name} needs {' or '.join(algorithm.types)}")
    return kind
