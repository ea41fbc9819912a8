"""The operations of the S3 gateway."""

from base64 import b64encode
from contextlib import closing
from hashlib import md5

from holdfast_gateways.s3.operations import OPERATIONS
from tests.security.matrix import given
from tests.security.matrix.caller import Failed
from tests.security.matrix.framework import Protocol, Row
from tests.support.s3.clients import Signer, boto, form

_CODES = {
    "AccessDenied": "forbidden",
    403: "forbidden",
    "InvalidAccessKeyId": "unauthenticated",
    "InternalError": "internal",
}


def send(cell, request, body="", headers=None):
    """`request` is the method and the target, in which {} stands for what was prepared."""
    (method, target), body = request.format(cell.given).split(), body.encode()
    headers = {**(headers or {})}
    if body:
        headers["Content-MD5"] = b64encode(md5(body).digest()).decode()
    url = f"http://{cell.caller.addresses['s3']}{target}"
    signed = Signer(cell.key).headers(method, url, body, headers)
    return _text_of(cell.caller.http("s3", method, target, body, signed))


def _post(cell):
    with closing(boto(f"http://{cell.caller.addresses['s3']}", cell.key)) as client:
        fields = client.generate_presigned_post("lake", "in/new")["fields"]
    return _text_of(cell.caller.http("s3", "POST", "/lake", *form(fields, b"new")))


def _text_of(reply):
    text = f"{reply.headers} {reply.body}"
    if b"<Code>AccessDenied<" in reply.body:  # Also for one item of a batch.
        raise Failed("forbidden", text)
    if reply.status >= 300:
        raise Failed(_CODES.get(reply.code, reply.code), text)
    return text


def s3(request, body="", **headers):
    headers = {f"x-amz-{name.replace('_', '-')}": value for name, value in headers.items()}
    return lambda cell: send(cell, request, body, headers)


def _xml(path, content):
    for name in reversed(path.split("/")):
        content = f"<{name}>{content}</{name}>"
    return content


def _complete(cell):
    part = f"<PartNumber>1</PartNumber><ETag>{cell.given[1]}</ETag>"
    body = _xml("CompleteMultipartUpload/Part", part)
    return send(cell, f"POST /lake/in/upload?uploadId={cell.given[0]}", body)


def _upload_with_etag(cell):
    upload = given.upload(cell)
    return upload, cell.tenant.lake.upload("in/upload", upload).parts()[0].etag


def _tagged_file(cell):
    cell.tenant.lake.objects.set_attributes("in/file", tags={"a": "marked-attribute"})


def _setting(name, call, given=None, needs=""):
    """Returns the row of a change to a bucket's settings."""
    return {name: Row(call, f"manage volume; {needs}", "UpdateVolume", "volumes", given=given)}


def _listing(query, action="List"):
    call = s3(f"GET /lake?{query}prefix=in%2F")
    return Row(call, "list in/", f"{action} in/", shows="marked-name")


_STAT, _COVERS, _NEW = "read|list in/file", "any volume", "create in/new"
_UPLOAD, _PART = "write in/upload", "PUT /lake/in/upload?partNumber=2&uploadId={}"
"""Another key has started the upload, so `create` is not enough."""
_ATTRIBUTES = ("write in/file", "SetAttributes in/file", "in/file")
_TAGS = _xml("Tagging/TagSet/Tag", "<Key>a</Key><Value>b</Value>")
_PUT_TAGS = s3("PUT /lake?tagging", _TAGS)
_CORS = "<AllowedMethod>GET</AllowedMethod><AllowedOrigin>*</AllowedOrigin>"
_PUT_CORS = s3("PUT /lake?cors", _xml("CORSConfiguration/CORSRule", _CORS))
_RULE = _xml("Status", "Enabled") + _xml("Filter/Prefix", "none/") + _xml("Expiration/Days", 1)
_EVENTS = _xml("Topic", "arn:aws:sns:us-east-1:0:lake") + _xml("Event", "s3:ObjectCreated:*")
_NOTIFY = s3(
    "PUT /lake?notification",
    _xml("NotificationConfiguration/TopicConfiguration", _xml("Id", "hidden-name") + _EVENTS),
)
_ROWS = {
    "ListBuckets": Row(s3("GET /"), shows="hidden-volume"),
    "CreateBucket": Row(s3("PUT /lake-new"), "manage volume=lake-new", "CreateVolume", "volumes"),
    "DeleteBucket": Row(
        s3("DELETE /lake-new"),
        "manage volume=lake-new; history",
        "DeleteVolume",
        "volumes",
        given=given.empty_volume,
    ),
    "HeadBucket": Row(s3("HEAD /lake"), _COVERS),
    "GetBucketLocation": Row(s3("GET /lake?location"), _COVERS),
    "GetBucketVersioning": Row(s3("GET /lake?versioning"), _COVERS),
    "GetBucketAcl": Row(s3("GET /lake?acl"), _COVERS),
    "GetBucketPolicy": Row(s3("GET /lake?policy"), _COVERS, fails="NoSuchBucketPolicy"),
    "GetBucketPolicyStatus": Row(s3("GET /lake?policyStatus"), _COVERS),
    "GetBucketCors": Row(s3("GET /lake?cors"), _COVERS, given=_PUT_CORS),
    "GetBucketTagging": Row(s3("GET /lake?tagging"), _COVERS, given=_PUT_TAGS),
    "GetBucketLifecycleConfiguration": Row(
        s3("GET /lake?lifecycle"), _COVERS, shows="hidden-rule", given=given.hidden_rule
    ),
    "GetBucketNotificationConfiguration": Row(s3("GET /lake?notification"), _COVERS, given=_NOTIFY),
    **_setting(
        "PutBucketVersioning",
        s3("PUT /lake?versioning", _xml("VersioningConfiguration/Status", "Enabled")),
    ),
    **_setting(
        "PutBucketVersioning: suspend",
        s3("PUT /lake?versioning", _xml("VersioningConfiguration/Status", "Suspended")),
        needs="history",
    ),
    "PutBucketAcl": Row(s3("PUT /lake?acl", acl="private"), "manage volume", "UpdateVolume"),
    **_setting("PutBucketCors", _PUT_CORS),
    **_setting("DeleteBucketCors", s3("DELETE /lake?cors"), _PUT_CORS),
    **_setting("PutBucketTagging", _PUT_TAGS),
    **_setting("DeleteBucketTagging", s3("DELETE /lake?tagging"), _PUT_TAGS),
    **_setting(
        "PutBucketLifecycleConfiguration",
        s3("PUT /lake?lifecycle", _xml("LifecycleConfiguration/Rule", _RULE)),
        needs="history",
    ),
    **_setting("DeleteBucketLifecycle", s3("DELETE /lake?lifecycle"), given.hidden_rule, "history"),
    "PutBucketNotificationConfiguration": Row(
        _NOTIFY, "manage volume; list volume; write topic", "PutTrigger", "triggers"
    ),
    "ListObjects": _listing(""),
    "ListObjectsV2": _listing("list-type=2&"),
    "ListObjectVersions": _listing("versions&", "Versions"),
    "ListMultipartUploads": Row(
        s3("GET /lake?uploads&prefix=in%2F"),
        "list in/",
        "Uploads in/",
        shows="marked-upload",
        given=given.uploads,
    ),
    "GetObject": Row(s3("GET /lake/in/file"), "read in/file", "Open in/file", shows="marked-bytes"),
    "HeadObject": Row(s3("HEAD /lake/in/file"), _STAT, "Stat in/file", shows="marked-attribute"),
    "GetObjectAttributes": Row(
        s3("GET /lake/in/file?attributes", object_attributes="ETag"), _STAT, "Stat in/file"
    ),
    "ListObjectAnnotations": Row(s3("GET /lake/in/file?annotation"), _STAT, "Stat in/file"),
    "GetObjectAcl": Row(s3("GET /lake/in/file?acl"), _STAT, "Stat in/file"),
    "GetObjectTagging": Row(
        s3("GET /lake/in/file?tagging"), _STAT, "Stat in/file", "", "marked-attribute", _tagged_file
    ),
    "PutObjectAcl": Row(s3("PUT /lake/in/file?acl", acl="private"), *_ATTRIBUTES),
    "PutObjectTagging": Row(s3("PUT /lake/in/file?tagging", _TAGS), *_ATTRIBUTES),
    "DeleteObjectTagging": Row(
        s3("DELETE /lake/in/file?tagging"), *_ATTRIBUTES, given=_tagged_file
    ),
    "PutObject": Row(s3("PUT /lake/in/new", "new"), _NEW, "Put in/new", "in/new"),
    "PostObject": Row(_post, _NEW, "Put in/new", "in/new"),
    "PutObject: replace": Row(
        s3("PUT /lake/in/plain", "new" * 1000), "write in/plain", "Put in/plain", "in/plain"
    ),
    "CopyObject": Row(
        s3("PUT /lake/in/new", copy_source="lake/out/file"),
        f"{_NEW}; read out/file",
        "Copy in/new",
        "in/new",
    ),
    "DeleteObject": Row(
        s3("DELETE /lake/in/file"), "delete-current in/file", "Delete in/file", "in/file"
    ),
    "DeleteObject: a version": Row(
        s3("DELETE /lake/in/plain?versionId=null"),
        "delete in/plain",
        "Delete in/plain",
        "versions",
        given=given.deleted_file,
    ),
    "DeleteObjects": Row(
        s3("POST /lake?delete", _xml("Delete/Object/Key", "in/file")),
        "delete-current in/file",
        "Delete in/file",
        "in/file",
    ),
    "CreateMultipartUpload": Row(
        s3("POST /lake/in/upload?uploads"), "create in/upload", "CreateUpload in/upload", "uploads"
    ),
    "UploadPart": Row(
        s3(_PART, "new"), _UPLOAD, "PutPart in/upload", "uploads", given=given.upload
    ),
    "UploadPartCopy": Row(
        s3(_PART, copy_source="lake/out/file"),
        f"{_UPLOAD}; read out/file",
        "PutPart in/upload",
        "uploads",
        given=given.upload,
    ),
    "ListParts": Row(
        s3("GET /lake/in/upload?uploadId={}"),
        "create in/upload",
        "Parts in/upload",
        given=given.upload,
    ),
    "CompleteMultipartUpload": Row(
        _complete, _UPLOAD, "CompleteUpload in/upload", "in/upload", given=_upload_with_etag
    ),
    "AbortMultipartUpload": Row(
        s3("DELETE /lake/in/upload?uploadId={}"),
        _UPLOAD,
        "AbortUpload in/upload",
        "uploads",
        given=given.upload,
    ),
}

S3 = Protocol("s3", [it.name for it in OPERATIONS], _ROWS, takes_api_keys=False)
