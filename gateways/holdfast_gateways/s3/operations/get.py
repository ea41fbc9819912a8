"""Reads objects and their attributes."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator

from holdfast import ObjectInfo
from holdfast_gateways.runtime.dates import http_date
from holdfast_gateways.s3.auth import public_access
from holdfast_gateways.s3.call import Call
from holdfast_gateways.s3.objects import attributes, conditions, reading
from holdfast_gateways.s3.objects.content import Content
from holdfast_gateways.s3.protocol.errors import S3Error, invalid_argument
from holdfast_gateways.s3.protocol.request import whole_number
from holdfast_gateways.s3.protocol.xml_writer import document, element, fields
from holdfast_gateways.s3.routing import operation
from holdfast_kvstore.runtime.http import Response

_OVERRIDES = {f"response-{name}": name.title() for name in attributes.STORED_HEADERS}
_PARAMETERS = ("versionId", "partNumber", *_OVERRIDES)
_HEADERS = (*conditions.READ_HEADERS, "x-amz-checksum-mode")
_CACHE_HEADERS = ("ETag", "Last-Modified", "Cache-Control", "Expires", "x-amz-version-id")
_RANGE = re.compile(r"bytes=([0-9]{0,20})-([0-9]{0,20})")
_ATTRIBUTES = {"ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"}
_MAX_PARTS, _PART_MARKER = "x-amz-max-parts", "x-amz-part-number-marker"
_PAGE_MAX = 1000


@operation("GetObject", "GET /bucket/key", _PARAMETERS, _HEADERS)
async def get_object(call: Call) -> Response:
    """Returns one version of an object, or a range or part of it."""
    file, data = await reading.open_object(call)
    public_access.require_readable(call, file.info)
    response, start, end = _describe(call, file.info)
    if data is not None:
        response.body = data[start:end]
    elif start < end:
        pieces = reading.stream(file, start, end)
        call.held.push_async_callback(pieces.aclose)
        # Read the first piece now, so that unreadable data gives an error, not a short body.
        response.body = _chained(await anext(pieces), pieces)
    return response


@operation("HeadObject", "HEAD /bucket/key", _PARAMETERS, _HEADERS)
async def head_object(call: Call) -> Response:
    """Returns the headers of `get_object`."""
    info = await reading.stat(call)
    public_access.require_readable(call, info)
    return _describe(call, info)[0]


@operation(
    "GetObjectAttributes",
    "GET /bucket/key attributes",
    ["versionId"],
    ["x-amz-object-attributes", _MAX_PARTS, _PART_MARKER],
)
async def get_object_attributes(call: Call) -> Response:
    """Returns the attributes that the request names."""
    given = call.headers.get("x-amz-object-attributes", "")
    wanted = set(given.replace(",", " ").split())
    if not wanted or not wanted <= _ATTRIBUTES:
        names = ", ".join(sorted(_ATTRIBUTES))
        raise invalid_argument("x-amz-object-attributes", given, f"must list some of {names}")
    info = await reading.stat(call)
    content = Content.load(info.xattrs, info.etag)
    found = {
        "ETag": fields(ETag=info.etag),
        "Checksum": element("Checksum", fields(**content.elements())) if content.algorithm else "",
        "ObjectParts": _object_parts(call, content) if content.part_sizes else "",
        "StorageClass": fields(StorageClass="STANDARD"),
        "ObjectSize": fields(ObjectSize=info.size),
    }
    chosen = (found[it] for it in found if it in wanted)
    headers = {"Last-Modified": http_date(attributes.modified_s(info))}
    headers |= attributes.version_header(info)
    return document("GetObjectAttributesResponse", *chosen, headers=headers)


@operation(
    "ListObjectAnnotations",
    "GET /bucket/key annotation",
    ["versionId", "annotation-prefix", "max-annotation-results", "continuation-token"],
)
async def list_object_annotations(call: Call) -> Response:
    """Returns an empty list of annotations, which `aws s3 cp --copy-props all` asks for."""
    info = await reading.stat(call)
    result = fields(Bucket=call.bucket, Key=call.key, AnnotationCount=0)
    headers = attributes.version_header(info, "x-amz-object-version-id")
    return document("ListObjectAnnotationsOutput", element("Annotations"), result, headers=headers)


def _describe(call: Call, info: ObjectInfo) -> tuple[Response, int, int]:
    """Returns the response without its body, and the range that belongs in it."""
    headers = attributes.to_headers(info)
    for name in call.query.keys() & _OVERRIDES:
        headers[_OVERRIDES[name]] = attributes.override_value(call.query[name])
    if "versionId" in call.query:
        headers["x-amz-version-id"] = info.version
    if not conditions.is_modified(info, call.headers):
        return Response(304, {it: headers[it] for it in _CACHE_HEADERS if it in headers}), 0, 0
    selected: tuple[int, int] | None = None
    if "partNumber" in call.query:
        selected = _part(call, info, headers)
    elif "range" in call.headers and conditions.is_range_current(
        info, call.headers.get("if-range")
    ):
        selected = _range(call.headers["range"], info.size)
    if selected is None and call.headers.get("x-amz-checksum-mode", "").upper() == "ENABLED":
        headers |= Content.load(info.xattrs, info.etag).headers()
    start, end = selected or (0, info.size)
    headers["Accept-Ranges"], headers["Content-Length"] = "bytes", str(end - start)
    if selected is None or start == end:
        return Response(200, headers), start, end
    headers["Content-Range"] = f"bytes {start}-{end - 1}/{info.size}"
    return Response(206, headers), start, end


def _range(header: str, size: int) -> tuple[int, int] | None:
    """Parses a Range header. As in S3, several ranges or a malformed one are ignored."""
    found = _RANGE.fullmatch(header)
    first, last = found.groups() if found else ("", "")
    if not (first or last) or (first and last and int(first) > int(last)):
        return None
    start = int(first) if first else max(0, size - int(last))
    if start >= size:
        message = f"the range lies beyond the object's {size} bytes"
        headers = {"Content-Range": f"bytes */{size}"}
        raise S3Error(
            "InvalidRange", message, headers, RangeRequested=header, ActualObjectSize=size
        )
    return start, min(size, int(last) + 1) if first and last else size


def _part(call: Call, info: ObjectInfo, headers: dict[str, str]) -> tuple[int, int]:
    if "range" in call.headers:
        raise S3Error("InvalidRequest", "a request cannot have both Range and partNumber")
    number, content = call.request.integer("partNumber", 1), Content.load(info.xattrs, info.etag)
    is_multipart = bool(content.part_sizes) and sum(content.part_sizes) == info.size
    sizes = content.part_sizes if is_multipart else [info.size]
    if not 1 <= number <= len(sizes):
        message = f"the object has the parts 1 to {len(sizes)}"
        raise S3Error(
            "InvalidPart", message, PartNumberRequested=number, ActualPartCount=len(sizes)
        )
    if is_multipart:
        headers["x-amz-mp-parts-count"] = str(len(sizes))
    headers |= content.headers(content.checksum_of_part(number) if is_multipart else None)
    return sum(sizes[: number - 1]), sum(sizes[:number])


def _object_parts(call: Call, content: Content) -> str:
    limit = whole_number(_MAX_PARTS, call.headers.get(_MAX_PARTS, str(_PAGE_MAX)))
    marker = whole_number(_PART_MARKER, call.headers.get(_PART_MARKER, "0"))
    count = len(content.part_sizes)
    last = min(count, marker + min(limit, _PAGE_MAX))
    parts = [
        element(
            "Part",
            fields(PartNumber=number, Size=content.part_sizes[number - 1]),
            fields(**content.elements(content.checksum_of_part(number))),
        )
        for number in range(marker + 1, last + 1)
    ]
    page = fields(
        PartsCount=count,
        PartNumberMarker=marker,
        NextPartNumberMarker=last,
        MaxParts=limit,
        IsTruncated=last < count,
    )
    return element("ObjectParts", page, *parts)


async def _chained(first: memoryview, rest: AsyncIterator[memoryview]) -> AsyncIterator[memoryview]:
    yield first
    async for piece in rest:
        yield piece
