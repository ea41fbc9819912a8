"""Deletes objects and versions."""

from __future__ import annotations

from holdfast import ObjectDelete, ObjectInfo, Volume
from holdfast.errors import HoldfastError, NotFound, Unauthenticated
from holdfast_gateways.runtime.dates import parse_date
from holdfast_gateways.s3.call import Call
from holdfast_gateways.s3.objects.conditions import unquoted
from holdfast_gateways.s3.protocol.errors import S3Error, translate
from holdfast_gateways.s3.protocol.request import whole_number
from holdfast_gateways.s3.protocol.xml_reader import Node, malformed
from holdfast_gateways.s3.protocol.xml_writer import document, element, fields
from holdfast_gateways.s3.routing import operation
from holdfast_kvstore.runtime.http import Response

_OBJECTS_MAX = 1000
_CONDITION_HEADERS = ("if-match", "x-amz-if-match-size", "x-amz-if-match-last-modified-time")
_CONDITION_ELEMENTS = ("ETag", "Size", "LastModifiedTime")
_Outcome = ObjectInfo | HoldfastError | None


@operation("DeleteObject", "DELETE /bucket/key", ["versionId"], _CONDITION_HEADERS)
async def delete_object(call: Call) -> Response:
    """Deletes an object or one version. A missing object is not an error."""
    conditions = map(call.headers.get, _CONDITION_HEADERS)
    delete = _delete_of(call.key, call.query.get("versionId"), *conditions)
    info = await call.on_objects(lambda it: it.aio.delete(delete))
    headers = {} if delete.version is None else {"x-amz-version-id": delete.version}
    if info is not None and info.is_delete_marker:
        headers = {"x-amz-version-id": info.version, "x-amz-delete-marker": "true"}
    return Response(204, headers)


@operation("DeleteObjects", "POST /bucket delete")
async def delete_objects(call: Call) -> Response:
    """Deletes up to 1,000 objects, each of which succeeds or fails on its own."""
    root = (await call.xml("Delete")).allow("Object", "Quiet")
    deletes, is_quiet = list(map(_parse_object, root.all("Object"))), root.is_true("Quiet")
    if not 0 < len(deletes) <= _OBJECTS_MAX:
        raise malformed(f"it must name 1 to {_OBJECTS_MAX} objects")

    def delete_all(volume: Volume) -> list[_Outcome]:
        outcomes = volume.objects.delete_many(deletes)
        for outcome in outcomes:
            if isinstance(outcome, NotFound | Unauthenticated):  # These fail the whole request.
                raise outcome
        return outcomes

    results = [
        _result(delete, outcome)
        for delete, outcome in zip(deletes, await call.on_volume(delete_all), strict=True)
        if not is_quiet or isinstance(outcome, HoldfastError)
    ]
    return document("DeleteResult", *results)


def _parse_object(node: Node) -> ObjectDelete:
    node.allow("Key", "VersionId", *_CONDITION_ELEMENTS)
    conditions = map(node.text_of, _CONDITION_ELEMENTS)
    return _delete_of(
        node.child("Key").allow().text, node.text_of("VersionId") or None, *conditions
    )


def _delete_of(key: str, version: str | None, *conditions: str | None) -> ObjectDelete:
    etag, size, time = conditions
    time_s = None if time is None else parse_date(time)
    if time is not None and time_s is None:
        raise S3Error("InvalidArgument", "the time of a conditional delete is not a date")
    return ObjectDelete(
        key,
        version,
        None if etag is None else unquoted(etag),
        None if size is None else whole_number("the size of a conditional delete", size),
        time_s,
    )


def _result(delete: ObjectDelete, outcome: _Outcome) -> str:
    name = fields(Key=delete.key, VersionId=delete.version)
    if isinstance(outcome, HoldfastError):
        error = translate(outcome)
        return element("Error", name, fields(Code=error.code, Message=error.message))
    if outcome is not None and outcome.is_delete_marker:
        name += fields(DeleteMarker=True, DeleteMarkerVersionId=outcome.version)
    return element("Deleted", name)
