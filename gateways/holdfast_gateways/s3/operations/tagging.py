"""The tags of objects and buckets."""

from __future__ import annotations

from holdfast_gateways.s3.call import Call
from holdfast_gateways.s3.objects import reading, tags
from holdfast_gateways.s3.objects.attributes import version_header
from holdfast_gateways.s3.protocol import xml_reader
from holdfast_gateways.s3.protocol.errors import S3Error
from holdfast_gateways.s3.protocol.xml_writer import document
from holdfast_gateways.s3.routing import operation
from holdfast_kvstore.runtime.http import Response


@operation("GetObjectTagging", "GET /bucket/key tagging", ["versionId"])
async def get_object_tagging(call: Call) -> Response:
    """Returns the object's tags, sorted by key."""
    info = await reading.stat(call)
    return document("Tagging", tags.to_set(info.tags), headers=version_header(info))


@operation("PutObjectTagging", "PUT /bucket/key tagging", ["versionId"])
async def put_object_tagging(call: Call) -> Response:
    """Replaces the tags, without making a new version."""
    given = tags.from_set((await call.xml("Tagging")).child("TagSet"), tags.OBJECT_TAGS_MAX)
    return Response(200, await _set_object_tags(call, given))


@operation("DeleteObjectTagging", "DELETE /bucket/key tagging", ["versionId"])
async def delete_object_tagging(call: Call) -> Response:
    """Removes the object's tags."""
    return Response(204, await _set_object_tags(call, {}))


@operation("GetBucketTagging", "GET /bucket tagging")
async def get_bucket_tagging(call: Call) -> Response:
    """Returns the bucket's tags, sorted by key."""
    if not (text := await call.get_property(tags.BUCKET_PROPERTY)):
        raise S3Error("NoSuchTagSet", "the bucket has no tags")
    stored = tags.from_set(xml_reader.parse(text.encode(), "TagSet"), tags.BUCKET_TAGS_MAX)
    return document("Tagging", tags.to_set(stored))


@operation("PutBucketTagging", "PUT /bucket tagging")
async def put_bucket_tagging(call: Call) -> Response:
    """Replaces the bucket's tags."""
    given = tags.from_set((await call.xml("Tagging")).child("TagSet"), tags.BUCKET_TAGS_MAX)
    await call.set_property(tags.BUCKET_PROPERTY, tags.to_set(given) if given else "")
    return Response(204)


@operation("DeleteBucketTagging", "DELETE /bucket tagging")
async def delete_bucket_tagging(call: Call) -> Response:
    """Removes the bucket's tags."""
    await call.set_property(tags.BUCKET_PROPERTY, "")
    return Response(204)


async def _set_object_tags(call: Call, given: dict[str, str]) -> dict[str, str]:
    version = call.query.get("versionId")
    info = await call.on_volume(lambda it: it.objects.set_attributes(call.key, version, tags=given))
    return version_header(info)
