"""The services of the gRPC gateway."""

from google.protobuf.message_factory import GetMessageClass

from holdfast_proto import review_pb2
from holdfast_proto import storage_pb2 as pb
from tests.security.matrix import given
from tests.security.matrix.caller import Failed
from tests.security.matrix.framework import Protocol, Row
from tests.security.matrix.tenant import BLOCK

_METHODS = {
    **pb.DESCRIPTOR.services_by_name["Storage"].methods_by_name,
    **review_pb2.DESCRIPTOR.services_by_name["Review"].methods_by_name,
}
_NEW, _CHANGE, _MANAGE = "create in/new", "write in/plain", "manage volume"
_UPLOAD = "create in/upload"
_ROWS = {}


def _send(cell, name, fields):
    method, key = _METHODS[name], cell.key
    defaults = {"volume": "lake", "space": "lake", "upload_id": cell.given, "id": cell.given}
    defaults["last"] = method.client_streaming
    known = {it: defaults[it] for it in method.input_type.fields_by_name if it in defaults}
    request = GetMessageClass(method.input_type)(**known | fields)
    metadata = [("authorization", f"Bearer {key.token}"), ("holdfast-tenant", key.tenant)]
    path = f"/{method.containing_service.full_name}/{name}"
    bodies = cell.caller.rpc("grpc", path, [request], metadata)
    replies = list(map(GetMessageClass(method.output_type).FromString, bodies))
    for result in getattr(replies and replies[0], "results", ()):
        if result.error.code:
            raise Failed(result.error.code, replies)
    return replies


def _row(names, needs, record="", changes="", shows="", given=None, reaches="", **fields):
    """Declares the rows of methods that differ only in their names."""
    for name in names.split(", "):
        method = name.partition(":")[0]
        call = lambda cell, method=method: _send(cell, method, fields)  # noqa: E731
        _ROWS[name] = Row(call, needs, record, changes, shows, given, reaches)


def _upload(names, record, changes="uploads", given=given.upload, **fields):
    needs = "write in/upload" if changes and given else _UPLOAD  # Another key has started it.
    _row(names, needs, f"{record} in/upload", changes, given=given, path="in/upload", **fields)


_row("Put, PutStream", _NEW, "Put in/new", "in/new", path="in/new", data=bytes(2000))
_row("Get, GetStream", "read in/file", "Open in/file", shows="marked-bytes", path="in/file")
_row("Write, WriteStream", _CHANGE, "Write in/plain", "in/plain", path="in/plain", data=b"new")
_row("Append, AppendStream", _CHANGE, "Append in/plain", "in/plain", path="in/plain", data=b"new")
_row("Truncate", "write in/file", "Truncate in/file", "in/file", path="in/file", size=1)
_row("Stat", "read|list in/file", "Stat in/file", shows="marked-attribute", path="in/file")
_row(
    "SetAttributes",
    "write in/file",
    "SetAttributes in/file",
    "in/file",
    path="in/file",
    attributes={"mode": 1},
)
_row("List", "list in/", "List in/", shows="marked-name", prefix="in/")
_row("Mkdir", _NEW, "Mkdir in/new", "in/new", path="in/new")
_row("Symlink", _NEW, "Symlink in/new", "in/new", path="in/new", target="file")
_FROM_FILE = {"path": "in/new", "source": "in/file"}
_row("Link", f"{_NEW}; read in/file; write in/file", "Link in/new", "in/new", **_FROM_FILE)
_row("Rename", f"{_NEW}; delete-current in/file", "Rename in/new", "in/new", **_FROM_FILE)
_row("Copy", f"{_NEW}; read in/file", "Copy in/new", "in/new", **_FROM_FILE)
_row("Delete", "delete-current in/file", "Delete in/file", "in/file", path="in/file")
_row("BatchPut", _NEW, "Put in/new", "in/new", files=[{"path": "in/new", "data": b"new"}])
_row("BatchGet", "read in/file", "Open in/file", shows="marked-bytes", paths=["in/file"])
_row("BatchStat", "read|list in/file", "Stat in/file", shows="marked-attribute", paths=["in/file"])
_row("BatchDelete", "delete-current in/file", "Delete in/file", "in/file", paths=["in/file"])
_upload("CreateUpload", "CreateUpload", given=None)
_upload("PutPart, PutPartStream", "PutPart", number=2, data=b"new")
_upload("ListParts", "Parts", "")
_upload("CompleteUpload", "CompleteUpload", "in/upload")
_upload("AbortUpload", "AbortUpload")
_row("ListUploads", "list in/", "Uploads in/", "", "marked-upload", given.uploads, prefix="in/")
_row("Changes", "list in/ or list out/", "Changes", "", "marked-name hidden-name", given.changes)
_row("CreateVolume", "manage volume=lake-new", "CreateVolume", "volumes", volume="lake-new")
_row("DescribeVolume", "any volume")
_row("ListSnapshots", "all paths")
_row("ListVolumes", "", shows="hidden-volume")
_row("UpdateVolume", _MANAGE, "UpdateVolume", "volumes", quota_files=99)
_row("DeleteVolume", f"{_MANAGE}; history", "DeleteVolume", "volumes", force=True)
_row("CreateSnapshot", _MANAGE, "SnapshotVolume", "volumes", snapshot="new")
_row(
    "RollbackVolume",
    f"{_MANAGE}; history",
    "RollbackVolume",
    "in/plain",
    given=given.snapshot,
    snapshot="old",
)
_row(
    "CloneVolume", "read volume; manage volume=lake-new", "CloneVolume", "volumes", clone="lake-new"
)
_row("CheckVolume", "list volume", "Verify in/file", reaches="read volume")
_row("CreateKey", "tenant", "CreateAccessKey", "keys")
_row("ListKeys", "", shows="hidden-key")
_row("RevokeKey", "tenant", "RevokeAccessKey", "keys", given=given.spare_key)
_row("OpenSpace", "any space")
# Data nodes refuse blocks one by one, and do not know the key.
_row(
    "PutBlocks",
    "any space",
    changes="blocks",
    reaches="write space",
    keys=[b"new"],
    blocks=[bytes(len(BLOCK))],
)
_row("GetBlocks", "any space", reaches="read space", shows="marked-block", keys=[b"block"])
_ROWS["MatchBlocks"] = Row(
    lambda cell: "marked-block" * _send(cell, "MatchBlocks", {"keys": [b"block"]})[0].count,
    "any space",
    shows="marked-block",
    reaches="read space",
)
_row(
    "Diff",
    "any volume=lake-new; list in/ or list out/",
    "Diff",
    shows="marked-name hidden-name",
    given=given.changed_clone,
    volume="lake-new",
)
_row(
    "Merge",
    "any volume=lake-new; list in/new; read in/new; create in/new",
    "MergeVolume",
    "in/new",
    given=given.changed_clone,
    volume="lake-new",
    paths=["in/new"],
)
_row(
    "Pull, Resolve",
    "any volume=lake-new; list in/incoming; read in/incoming; create in/incoming",
    "MergeVolume",
    lambda cell: cell.tenant.cluster.volume("lake-new").exists("in/incoming"),
    given=given.changed_origin,
    volume="lake-new",
    paths=["in/incoming"],
)

GRPC = Protocol("grpc", list(_METHODS), _ROWS)
