"""Creates objects from a request's body, or from another object."""

from __future__ import annotations

from functools import partial

from holdfast import ObjectInfo, ObjectPut, ObjectWriter, Volume
from holdfast_gateways.runtime.dates import iso_date
from holdfast_gateways.s3.auth import public_access
from holdfast_gateways.s3.call import Call
from holdfast_gateways.s3.objects import attributes, conditions, copy_source, writing
from holdfast_gateways.s3.objects.content import Content
from holdfast_gateways.s3.objects.copy_source import Source
from holdfast_gateways.s3.payload.checksums import algorithm_named
from holdfast_gateways.s3.protocol.errors import S3Error, invalid_argument
from holdfast_gateways.s3.protocol.xml_writer import document, fields
from holdfast_gateways.s3.routing import operation
from holdfast_kvstore.runtime.http import Response
from holdfast_kvstore.runtime.waiting import on_loop

_SMALL_BYTES_MAX = 256 << 10
"""Objects up to this size are held in memory, and stored together with concurrent ones."""
_HEADERS = (*attributes.HEADERS, *conditions.WRITE_HEADERS, "x-amz-checksum-algorithm")
_METADATA_DIRECTIVE, _TAGGING_DIRECTIVE = "x-amz-metadata-directive", "x-amz-tagging-directive"
_ANNOTATION_DIRECTIVE = "x-amz-object-annotation-directive"
"""The aws CLI always sends this header. No object has annotations, so it has no effect."""
_DIRECTIVES = (_METADATA_DIRECTIVE, _TAGGING_DIRECTIVE, _ANNOTATION_DIRECTIVE)


@operation("PutObject", "PUT /bucket/key", headers=_HEADERS)
async def put_object(call: Call) -> Response:
    """Creates or replaces an object."""
    return await store(call, writing.expected_size(call))


async def store(call: Call, size: int) -> Response:
    """Stores the body as an object once it passes every check. `size` is 0 if unknown."""
    body, (given, xattrs) = call.body, attributes.from_headers(call.headers)
    xattrs |= public_access.xattrs_for(call)
    if (name := call.headers.get("x-amz-checksum-algorithm")) is not None:
        body.compute(algorithm_named(name))
    required = await conditions.of_write(call)

    def open_writer(volume: Volume) -> ObjectWriter[ObjectInfo]:
        volume.info()  # Detect a stale handle now, because the body cannot be read twice.
        return call.keep(volume.objects.writer(call.key, size=size, **required))

    data, writer = b"", None
    if body.declared_size is not None and body.declared_size <= _SMALL_BYTES_MAX:
        data = await body.read_all(_SMALL_BYTES_MAX)
    else:
        writer = await call.on_volume(open_writer)
        await writing.receive(call, writer)
    etag, content = body.md5.hexdigest(), Content.of_digest(body.algorithm, body.checksum)
    given["xattrs"] = xattrs | content.xattrs(etag)
    if writer is None:
        put = ObjectPut(call.key, data, etag, attributes=given, **required)
        info = await call.on_objects(lambda it: it.aio.put(put))
    else:
        info = await on_loop(lambda: writer.commit(etag=etag, **given))
    return Response(200, attributes.identity_headers(info) | content.headers())


@operation(
    "CopyObject",
    "PUT /bucket/key x-amz-copy-source",
    headers=[*_HEADERS, *copy_source.HEADERS, *_DIRECTIVES],
)
async def copy_object(call: Call) -> Response:
    """Copies an object. The copy shares the source's data, and has the same ETag."""
    return await copy_source.with_source(call, partial(_copy, call))


async def _copy(call: Call, source: Source) -> Response:
    if (directive := call.headers.get(_ANNOTATION_DIRECTIVE, "COPY")) not in ("COPY", "EXCLUDE"):
        raise invalid_argument(_ANNOTATION_DIRECTIVE, directive, "must be COPY or EXCLUDE")
    given, xattrs = attributes.from_headers(call.headers)
    name = call.headers.get("x-amz-checksum-algorithm")
    algorithm = None if name is None else algorithm_named(name)
    required = await conditions.of_write(call)
    original = source.file.info
    if _is_copied(call, _METADATA_DIRECTIVE):
        if source.is_destination and name is None and "x-amz-storage-class" not in call.headers:
            raise S3Error("InvalidRequest", "a copy of an object to itself must replace metadata")
        given["metadata"], xattrs = original.metadata, attributes.header_xattrs(original)
    xattrs |= public_access.xattrs_for(call)
    if _is_copied(call, _TAGGING_DIRECTIVE):
        given["tags"] = original.tags
    content = Content.load(original.xattrs, original.etag)
    if algorithm is not None and algorithm is not content.algorithm:
        digest = await source.digest(algorithm.new(), 0, original.size)
        content = Content.of_digest(algorithm, digest)
    given["xattrs"] = xattrs | content.xattrs(original.etag)
    info = await call.on_volume(
        lambda volume: volume.objects.copy(
            source.reference, call.key, etag=original.etag, **required, **given
        )
    )
    result = fields(
        ETag=attributes.quoted(info.etag),
        LastModified=iso_date(attributes.modified_s(info)),
        **content.elements(),
    )
    return document("CopyObjectResult", result, headers=attributes.version_header(info))


def _is_copied(call: Call, header: str) -> bool:
    directive = call.headers.get(header, "COPY")
    if directive not in ("COPY", "REPLACE"):
        raise invalid_argument(header, directive, "must be COPY or REPLACE")
    return directive == "COPY"
