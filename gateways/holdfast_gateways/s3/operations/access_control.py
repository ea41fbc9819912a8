"""ACLs and policies. Access keys decide who may do what, so there are only canned ACLs."""

from __future__ import annotations

from holdfast_gateways.s3.auth import public_access
from holdfast_gateways.s3.call import Call
from holdfast_gateways.s3.objects.reading import stat
from holdfast_gateways.s3.protocol.errors import S3Error, not_implemented
from holdfast_gateways.s3.protocol.xml_writer import document, element, fields
from holdfast_gateways.s3.routing import operation
from holdfast_kvstore.objects.s3_attributes import ACL
from holdfast_kvstore.runtime.http import Response

_GRANTEE = (
    '<Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="{}">{}</Grantee>'
)
_EVERYONE = "http://acs.amazonaws.com/groups/global/AllUsers"


@operation("GetBucketAcl", "GET /bucket acl")
async def get_bucket_acl(call: Call) -> Response:
    """Returns the grants of the canned ACL."""
    return _grants(call, await call.get_property(ACL))


@operation("GetObjectAcl", "GET /bucket/key acl", ["versionId"])
async def get_object_acl(call: Call) -> Response:
    """Returns the grants of the canned ACL."""
    return _grants(call, public_access.acl_of(call, await stat(call)))


@operation("PutBucketAcl", "PUT /bucket acl", headers=["x-amz-acl"])
async def put_bucket_acl(call: Call) -> Response:
    """Sets a canned ACL."""
    await _require_canned(call)
    await call.set_property(ACL, public_access.requested(call))
    return Response()


@operation("PutObjectAcl", "PUT /bucket/key acl", ["versionId"], ["x-amz-acl"])
async def put_object_acl(call: Call) -> Response:
    """Sets a canned ACL."""
    await _require_canned(call)
    xattrs = {ACL: public_access.xattrs_for(call).get(ACL)}
    version = call.query.get("versionId")
    await call.on_volume(lambda it: it.objects.set_attributes(call.key, version, xattrs=xattrs))
    return Response()


@operation("GetBucketPolicy", "GET /bucket policy")
async def get_bucket_policy(call: Call) -> Response:
    """Raises NoSuchBucketPolicy for any existing bucket, because buckets have no policies."""
    await call.on_volume(lambda volume: volume.info())
    raise S3Error("NoSuchBucketPolicy", "buckets have no policies: access keys decide on access")


@operation("GetBucketPolicyStatus", "GET /bucket policyStatus")
async def get_bucket_policy_status(call: Call) -> Response:
    """Returns whether the bucket is public, which only its ACL can make it."""
    acl = await call.get_property(ACL)
    return document("PolicyStatus", fields(IsPublic=acl in public_access.PUBLIC))


def _grants(call: Call, acl: str) -> Response:
    everyone = _GRANTEE.format("Group", fields(URI=_EVERYONE))
    owner = _GRANTEE.format("CanonicalUser", fields(ID=call.tenant, DisplayName=call.tenant))
    granted = [
        *((everyone, it) for it in public_access.PUBLIC.get(acl, ())),
        (owner, "FULL_CONTROL"),
    ]
    grants = [element("Grant", grantee, fields(Permission=it)) for grantee, it in granted]
    return document("AccessControlPolicy", call.owner(), element("AccessControlList", *grants))


async def _require_canned(call: Call) -> None:
    if "x-amz-acl" in call.headers:
        await call.body.read_all(0)
        return
    grants = (await call.xml("AccessControlPolicy")).child("AccessControlList").all("Grant")
    found = {(it.child("Grantee").text_of("ID"), it.text_of("Permission")) for it in grants}
    if found != {(call.tenant, "FULL_CONTROL")}:
        raise not_implemented("grants to others than the owner: use access keys and presigned URLs")
