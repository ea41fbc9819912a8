"""Creates, describes and deletes buckets, and sets their versioning."""

from __future__ import annotations

import re
from typing import Literal

from holdfast_gateways.runtime.dates import iso_date
from holdfast_gateways.s3.auth import public_access
from holdfast_gateways.s3.call import Call
from holdfast_gateways.s3.config import DEFAULT_REGION
from holdfast_gateways.s3.objects import tags
from holdfast_gateways.s3.protocol import xml_reader
from holdfast_gateways.s3.protocol.errors import S3Error, invalid_argument, not_implemented
from holdfast_gateways.s3.protocol.xml_writer import document, element, fields
from holdfast_gateways.s3.routing import operation
from holdfast_kvstore.objects.names import VOLUME_HEADER
from holdfast_kvstore.objects.s3_attributes import ACL
from holdfast_kvstore.runtime.http import Response

_NEW_NAME = re.compile(
    r"(?!.*(\.\.|\.-|-\.))(?!([0-9]+\.){3}[0-9]+$)[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]"
)
_CONFIGURATION_BYTES_MAX = 64 << 10
_VERSIONING: dict[str | None, Literal["enabled", "suspended"]] = {
    "Enabled": "enabled",
    "Suspended": "suspended",
}


@operation("ListBuckets", "GET /", ["prefix", "max-buckets", "continuation-token", "bucket-region"])
async def list_buckets(call: Call) -> Response:
    """Lists the volumes that the access key has access to."""
    prefix, after = call.query.get("prefix"), call.query.get("continuation-token", "")
    volumes = await call.on_client(lambda client: client.cluster.describe_volumes())
    if (limit := call.request.integer("max-buckets", len(volumes) + 1)) < 1:
        raise invalid_argument("max-buckets", limit, "must be at least 1")
    if call.query.get("bucket-region", call.region) != call.region:
        volumes = []
    found = [it for it in volumes if it.name.startswith(prefix or "") and it.name > after]
    buckets = [
        element(
            "Bucket",
            fields(Name=it.name, CreationDate=iso_date(it.created_at_ms // 1000)),
            fields(BucketRegion=call.region),
        )
        for it in found[:limit]
    ]
    token = found[limit - 1].name if len(found) > limit else None
    rest = fields(ContinuationToken=token, Prefix=prefix)
    return document("ListAllMyBucketsResult", call.owner(), element("Buckets", *buckets), rest)


@operation(
    "CreateBucket",
    "PUT /bucket",
    headers=["x-amz-acl", "x-amz-bucket-object-lock-enabled", "x-amz-object-ownership"],
)
async def create_bucket(call: Call) -> Response:
    """Creates a bucket. As in us-east-1, a repeated call changes only its ACL and tags."""
    if not _NEW_NAME.fullmatch(call.bucket):
        raise S3Error(
            "InvalidBucketName",
            "the name of a new bucket has 3 to 63 lower-case letters, digits, dots and hyphens, "
            "and is a valid host name other than an IP address",
        )
    given = {}
    if data := await call.body.read_all(_CONFIGURATION_BYTES_MAX):
        root = xml_reader.parse(data, "CreateBucketConfiguration")
        region = root.allow("LocationConstraint", "Tags").text_of("LocationConstraint")
        if region not in (None, "", call.region):
            message = f"this gateway's region is {call.region}"
            raise S3Error("InvalidLocationConstraint", message, LocationConstraint=region)
        if (tag_set := root.find("Tags")) is not None:
            given = tags.from_set(tag_set, tags.BUCKET_TAGS_MAX)
    acl = public_access.requested(call)
    await call.on_client(
        lambda it: it.volumes.keep(call.bucket, it.cluster.volume(call.bucket, create=True))
    )
    if "x-amz-acl" in call.headers:
        await call.set_property(ACL, acl)
    if given:
        await call.set_property(tags.BUCKET_PROPERTY, tags.to_set(given))
    return Response(200, {"Location": f"/{call.bucket}"})


@operation("HeadBucket", "HEAD /bucket")
async def head_bucket(call: Call) -> Response:
    """Succeeds if the bucket exists, and the access key has access to it."""
    _, volume_id = await call.on_volume(lambda volume: (volume.info(), volume.global_id))
    return Response(200, {"x-amz-bucket-region": call.region, VOLUME_HEADER: volume_id})


@operation("DeleteBucket", "DELETE /bucket", headers=["x-minio-force-delete"])
async def delete_bucket(call: Call) -> Response:
    """Deletes a bucket, which must have no files, versions or snapshots."""
    if "@" in call.bucket:
        raise S3Error("InvalidRequest", "a snapshot is deleted with `holdfast volume delete`")
    await call.on_client(lambda client: client.cluster.delete_volume(call.bucket))
    return Response(204)


@operation("GetBucketLocation", "GET /bucket location")
async def get_bucket_location(call: Call) -> Response:
    """Returns the gateway's region. As in S3, us-east-1 is reported as an empty name."""
    await call.on_volume(lambda volume: volume.info())
    return document("LocationConstraint", "" if call.region == DEFAULT_REGION else call.region)


@operation("GetBucketVersioning", "GET /bucket versioning")
async def get_bucket_versioning(call: Call) -> Response:
    """Returns the versioning status, which is absent until versioning has been set."""
    state = (await call.on_volume(lambda volume: volume.objects.settings())).versioning
    status = None if state == "off" else state.title()
    return document("VersioningConfiguration", fields(Status=status))


@operation("PutBucketVersioning", "PUT /bucket versioning")
async def put_bucket_versioning(call: Call) -> Response:
    """Enables or suspends versioning, which then applies to writes of every protocol."""
    root = (await call.xml("VersioningConfiguration")).allow("Status", "MfaDelete")
    if root.text_of("MfaDelete") not in (None, "Disabled"):
        raise not_implemented("MFA delete")
    if (state := _VERSIONING.get(root.text_of("Status"))) is None:
        raise xml_reader.malformed("Status must be Enabled or Suspended")
    await call.on_volume(lambda volume: volume.objects.configure(versioning=state))
    return Response()
