"""ACLs and policies, as far as they describe the truth: everything is private to its tenant.

Access keys decide who may do what, so any other ACL is refused.
"""

from __future__ import annotations

from holdfast.gateways._server.http import Response
from holdfast.gateways.s3.call import Call
from holdfast.gateways.s3.objects.reading import stat
from holdfast.gateways.s3.protocol.errors import S3Error, not_implemented
from holdfast.gateways.s3.protocol.xml_writer import document, element, fields
from holdfast.gateways.s3.routing import operation

_GRANTEE = (
    '<Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="CanonicalUser">'
)


@operation("GetBucketAcl", "GET /bucket acl")
async def get_bucket_acl(call: Call) -> Response:
    """Returns the one ACL that there is."""
    await call.on_volume(lambda volume: volume.info())
    return _private_acl(call)


@operation("GetObjectAcl", "GET /bucket/key acl", ["versionId"])
async def get_object_acl(call: Call) -> Response:
    """Returns the one ACL that there is."""
    await stat(call)
    return _private_acl(call)


@operation("PutBucketAcl", "PUT /bucket acl", headers=["x-amz-acl"])
async def put_bucket_acl(call: Call) -> Response:
    """Accepts only an ACL that changes nothing."""
    await _require_private(call)
    await call.on_volume(lambda volume: volume.info())
    return Response()


@operation("PutObjectAcl", "PUT /bucket/key acl", ["versionId"], ["x-amz-acl"])
async def put_object_acl(call: Call) -> Response:
    """Accepts only an ACL that changes nothing."""
    await _require_private(call)
    await stat(call)
    return Response()


@operation("GetBucketPolicy", "GET /bucket policy")
async def get_bucket_policy(call: Call) -> Response:
    """No bucket has a policy."""
    await call.on_volume(lambda volume: volume.info())
    raise S3Error("NoSuchBucketPolicy", "buckets have no policies: access keys decide on access")


@operation("GetBucketPolicyStatus", "GET /bucket policyStatus")
async def get_bucket_policy_status(call: Call) -> Response:
    """No bucket is public."""
    await call.on_volume(lambda volume: volume.info())
    return document("PolicyStatus", fields(IsPublic=False))


def _private_acl(call: Call) -> Response:
    grantee = f"{_GRANTEE}{fields(ID=call.tenant, DisplayName=call.tenant)}</Grantee>"
    grant = element("Grant", grantee, fields(Permission="FULL_CONTROL"))
    return document("AccessControlPolicy", call.owner(), element("AccessControlList", grant))


async def _require_private(call: Call) -> None:
    if "x-amz-acl" in call.headers:
        await call.body.read_all(0)
        return
    grants = (await call.xml("AccessControlPolicy")).child("AccessControlList").all("Grant")
    found = {(it.child("Grantee").text_of("ID"), it.text_of("Permission")) for it in grants}
    if found != {(call.tenant, "FULL_CONTROL")}:
        raise not_implemented("ACLs other than private: use access keys and presigned URLs")
