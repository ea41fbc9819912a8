"""The metadata nodes' own services, which the Python client, fsspec and the mount use."""

from dataclasses import replace
from functools import cache

from holdfast import Record, encode_batch
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.objects.extents import layout_digest
from holdfast_kvstore.objects.slices import slice_id_of
from holdfast_kvstore.streams.batches import SUMMARY, summarize
from holdfast_metanode.commands.files.batch import FILE_OPERATIONS
from holdfast_proto.namespace_pb2 import ReadOperation, WriteOperation
from tests.security.matrix import given
from tests.security.matrix.caller import CALL_S, Failed
from tests.security.matrix.framework import Protocol, Row
from tests.security.matrix.native_calls import (
    AS_SETUP,
    METHODS,
    operate,
    read,
    rpc,
    send,
    volume_id,
    write,
    write_outside,
)
from tests.security.matrix.native_review_rows import REVIEW_ROWS
from tests.security.matrix.tenant import BLOCK, ISSUER, membership

_FOR_TENANTS = ("Tenancy", "Namespace", "Streams", "Triggers", "Sites", "TenantAudit", "Roles")
_BATCH = encode_batch([Record(b"new")])
_TRUST = {
    "issuer": ISSUER,
    "audience": "holdfast",
    "claims": [{"claim": "sub", "patterns": ["*"]}],
    "lifetime_ms": 60_000,
}
_SHAPES = [{"chunks": 1}]


def _prepare(cell, kind, **fields):
    return operate(cell, "Write", kind, fields, AS_SETUP)


def _piece(cell):
    (secret,) = _prepare(cell, "ALLOCATE", path="in/new", shapes=_SHAPES).slices
    return {"pieces": [{"slice": slice_id_of(secret), "length": 5}]}


def _slice(cell):
    return {"slices": [_piece(cell)["pieces"][0]["slice"]]}


def _layout(cell):
    return _piece(cell) | {"layout_digest": layout_digest(b"plain", [], 0, 5)}


def _is_compacted(cell):
    opened = operate(cell.as_owner(), "Read", "OPEN", {"path": "in/plain"}, AS_SETUP)
    cell.tenant.restore({"files"})
    return cell.given["pieces"][0]["slice"] in opened.entry.inode.extents


def _part(cell):
    return _piece(cell) | {"upload": given.upload(cell)}


def _large_source(cell):
    cell.tenant.lake.put("out/file", bytes(2000))
    return given.upload(cell)


def _session(cell):
    return {"session": _prepare(cell, "OPEN_SESSION", path="in/file", lease_ms=60_000).session}


def _lease(is_delegation):
    def acquire(cell):
        lease = {"path": "in/sub/", "lease": 7}
        result = operate(cell, "Write", "ACQUIRE_LEASE", lease | {"is_delegation": is_delegation})
        operate(cell, "Write", "RELEASE_LEASE", lease)
        return result

    return acquire


def _marker(cell):
    cell.tenant.lake.objects.configure(versioning="enabled")
    return {
        "version": _prepare(cell, "DELETE", path="in/plain", as_object=True).entry.inode.version
    }


def _membership(cell):
    cell.tenant.cluster.streams.store_membership("stored", membership("marked-member"))


def _file(kind, needs, path="in/plain", changes="", given=None, **fields):
    """Returns the row of an operation that changes a file, and is recorded under its own name."""
    record = f"{kind.title().replace('_', '')} {path}"
    return Row(write(kind, path, **fields), needs, record, changes or path, given=given)


def _upload(kind, needs="write in/upload", given=given.upload, **fields):
    """Another key has started the upload, so `create` is not enough."""
    return _file(kind, needs, "in/upload", "uploads", given, **fields)


_NEW, _CHANGE = "create in/new", "write in/plain"
_LEASE = "read in/sub/; list in/sub/"
_WRITES = {
    "ALLOCATE": Row(write("ALLOCATE", "in/new", shapes=_SHAPES), _NEW),
    "RENEW": Row(write_outside("RENEW"), given=_slice),  # The id of a slice is the permission.
    "PUT": _file("PUT", _NEW, "in/new", inline=b"new"),
    "PUT: replace": _file("PUT", _CHANGE, inline=b"new"),
    "CREATE": _file("CREATE", _NEW, "in/new"),
    "UPDATE": _file("UPDATE", _CHANGE, inline=b"new"),
    "WRITE": _file("WRITE", _CHANGE, inline=b"new"),
    "APPEND": _file("APPEND", _CHANGE, given=_piece),
    "TRUNCATE": _file("TRUNCATE", _CHANGE, size=1),
    "COMPACT": _file("COMPACT", f"{_CHANGE}; read in/plain", changes=_is_compacted, given=_layout),
    "SET_ATTRIBUTES": _file("SET_ATTRIBUTES", "write in/file", "in/file", attributes={"mode": 1}),
    "MKDIR": _file("MKDIR", _NEW, "in/new"),
    "SYMLINK": _file("SYMLINK", _NEW, "in/new", source="file"),
    "LINK": _file("LINK", f"{_NEW}; read in/file; write in/file", "in/new", source="in/file"),
    "RENAME": _file("RENAME", f"{_NEW}; delete-current in/file", "in/new", source="in/file"),
    "RENAME: to another prefix": _file(
        "RENAME", "create out/new; delete-current in/file; read in/", "out/new", source="in/file"
    ),
    "COPY": _file("COPY", f"{_NEW}; read in/file", "in/new", source="in/file"),
    "COPY: from another prefix": _file("COPY", f"{_NEW}; read out/", "in/new", source="out/file"),
    "DELETE": _file("DELETE", "delete-current in/file", "in/file"),
    "DELETE: a version": _file(
        "DELETE", "delete in/plain", changes="versions", given=_marker, as_object=True
    ),
    "UNDELETE": _file("UNDELETE", "create in/plain", given=_marker, as_object=True),
    "CREATE_UPLOAD": _upload("CREATE_UPLOAD", "create in/upload", given=None),
    "PUT_PART": _upload("PUT_PART", given=_part, part=2),
    "COPY_PART": _upload(
        "COPY_PART",
        "write in/upload; read out/file",
        _large_source,
        part=2,
        source="out/file",
        size=4,
    ),
    "COMPLETE_UPLOAD": _upload("COMPLETE_UPLOAD", parts=[{"number": 1}]),
    "ABORT_UPLOAD": _upload("ABORT_UPLOAD"),
    "OPEN_SESSION": Row(write("OPEN_SESSION", "in/file", lease_ms=1000), "read in/file"),
    "RENEW_SESSION": Row(write("RENEW_SESSION", lease_ms=60_000), "any volume", given=_session),
    "LOCK": Row(
        write("LOCK", "in/file", lock={"mode": 1, "end": 1}), "read in/file", given=_session
    ),
    "LOCK: exclusive": Row(
        write("LOCK", "in/plain", lock={"mode": 2, "end": 1}),
        f"read in/plain; {_CHANGE}",
        given=_session,
    ),
    "ACQUIRE_LEASE": Row(_lease(False), _LEASE),
    "ACQUIRE_LEASE: delegation": Row(
        _lease(True), f"{_LEASE}; write in/sub/; delete-current in/sub/"
    ),
    "EXTEND_LEASE": Row(write("EXTEND_LEASE", lease=7), "any volume"),
    "RESUME_LEASE": Row(
        write("RESUME_LEASE", "in/sub/", lease=7), "read in/sub/; write in/sub/", fails="expired"
    ),
    "RELEASE_LEASE": Row(write("RELEASE_LEASE", lease=7), "any volume"),
    "ALLOCATE_RECORDS": Row(
        write_outside("ALLOCATE_RECORDS", "lake", shapes=_SHAPES), "write topic"
    ),
    "APPEND_RECORDS": Row(
        write_outside(
            "APPEND_RECORDS", "lake", inline=_BATCH, batches=SUMMARY.pack(*summarize(0, _BATCH))
        ),
        "write topic",
        "AppendRecords lake",
        "topics",
    ),
    "NEW_PRODUCER": Row(write_outside("NEW_PRODUCER")),
    "COMMIT_OFFSET": Row(
        write_outside("COMMIT_OFFSET", "lake", group="group", offset=1),
        "read topic; groups",
        changes="topics",
    ),
    "STORE_MEMBERSHIP": Row(
        write_outside("STORE_MEMBERSHIP", group="stored", inline=membership("new")),
        "read topic; groups",
        changes="membership",
    ),
    "STORE_MEMBERSHIP: delete": Row(
        write_outside("STORE_MEMBERSHIP", group="stored"),
        "read topic=*; groups",
        changes="membership",
        given=_membership,
        reaches="read topic",
    ),
}
_READS = {
    "STAT": Row(
        read("STAT", "in/file"), "read|list in/file", "Stat in/file", "", "marked-attribute"
    ),
    "OPEN": Row(read("OPEN", "in/file"), "read in/file", "Open in/file", shows="marked-bytes"),
    "VERIFY": Row(
        read("VERIFY", "in/file"), "read in/file", "Verify in/file", shows="marked-bytes"
    ),
    "RESOLVE": Row(read("RESOLVE", "in/file"), "any volume", "Resolve in/file"),
    "LOCATE": Row(read("LOCATE"), given=_slice),  # The id of a slice is the permission.
    "LEASE": Row(read("LEASE", lease=7), "any volume", "Lease"),
    "LIST": Row(read("LIST", "in/"), "list in/", "List in/", shows="marked-name"),
    "LIST: all": Row(read("LIST", recursive=True), "list volume", "List", shows="hidden-name"),
    "VERSIONS": Row(read("VERSIONS", "in/"), "list in/", "Versions in/", shows="marked-name"),
    "CHANGES": Row(
        read("CHANGES"),
        "list in/ or list out/",
        "Changes",
        shows="marked-name hidden-name",
        given=given.changes,
    ),
    "UPLOADS": Row(
        read("UPLOADS", "in/"),
        "list in/",
        "Uploads in/",
        shows="marked-upload",
        given=given.uploads,
    ),
    "PARTS": Row(
        read("PARTS", "in/upload"), "create in/upload", "Parts in/upload", given=given.upload
    ),
}


def _act(name, needs, changes, given=None, /, **fields):
    """Returns the row of an administrative act, which is recorded under its own name."""
    method = name.partition(":")[0]
    return {name: Row(rpc(method, **fields), needs, method.partition(".")[2], changes, given=given)}


def _query(name, needs="", shows="", given=None, /, **fields):
    return {name: Row(rpc(name.partition(":")[0], **fields), needs, shows=shows, given=given)}


def _spare_space(cell):
    cell.tenant.cluster.space("lake-new", create=True, block_bytes=len(BLOCK))


def _trigger(cell):
    cell.tenant.cluster.triggers.create("trigger", topic="lake", volume="lake", prefix="in/none")


def _quota(cell):
    cell.tenant.lake.update(quota_bytes=1 << 30)


def _spare_key(cell):
    return {"id": given.spare_key(cell)}


def _assume_role(cell):
    """No key stands in for a token. tests/security/identity has the calls with tokens."""
    fields = {"tenant": cell.key.tenant, "name": "new", "session": bytes(16)}
    return send(cell, "TokenExchange.AssumeRole", fields | {"token": cell.key.token})


def _role(cell):
    trust = {"issuer": ISSUER, "audience": "holdfast", "claims": {"sub": "*"}}
    cell.tenant.cluster.roles.create("hidden-key", rules=["read"], replace=True, **trust)


@cache
def _link(deployment, tenant):
    """Links the tenant with a second site, and gives it volumes in each state of sharing."""
    cluster, _ = deployment.create_tenant(tenant.name, at=deployment.peer)
    deployment.peer.admin.sites.link(tenant.name, "here")
    deployment.local.admin.sites.link(tenant.name, "there")
    cluster.volume("lake-away", create=True).put("in/file", b"marked-bytes")
    cluster.sharing("lake-away").share("here", replica=True)
    for name in ("lake-unshared", "lake-shared", "lake-moved"):
        tenant.cluster.volume(name, create=True)
    for name in ("lake-shared", "lake-moved"):
        tenant.cluster.sharing(name).share("there")
    tenant.baseline = tenant.state()


def _linked(cell):
    _link(cell.deployment, cell.tenant)


def _away(cell):
    _linked(cell)
    return {"id": volume_id(cell, "lake-away")}


def _forward(cell):
    number = cell.given["id"]
    batch = {"operations": [{"kind": "OPEN", "volume": number, "path": "in/file"}]}
    reply = send(cell, "Sites.Forward", {"site": "there", "volume": number, "read": batch})
    for error in (reply.error, *(it.error for it in reply.batch.results)):
        if error.code:
            raise Failed(error.code, reply)
    return reply


def _sharing(volume, is_changed):
    def check(cell):
        sharing = cell.tenant.cluster.sharing(volume)
        wait_for("the sharing to change", lambda: is_changed(sharing.status()), CALL_S)
        return True

    return check


def _share(name, volume, is_changed):
    def prepare(cell):
        _linked(cell)
        cell.tenant.is_spent = True

    return _act(name, "tenant", _sharing(volume, is_changed), prepare, name=volume, site="there")


def _derive(cell):
    """Returns what the derived key finds, which is in the tenant of its parent."""
    scope = {
        "volumes": ["lake"],
        "prefixes": ["in/sub/"],
        "actions": ["read", "list", "write", "delete"],
    }
    made = send(cell, "Namespace.DeriveAccessKey", {"scope": scope})
    derived = replace(cell.key, id=made.key.id, secret=made.secret, rules=[])
    return send(replace(cell, key=derived), "Namespace.DescribeVolume", {"name": "lake"})


def _fetch(cell):
    reply = send(
        cell, "Streams.Fetch", {"items": [{"topic": "lake", "max_bytes": 999}], "max_bytes": 999}
    )
    if code := reply.items[0].error.code:
        raise Failed(code, reply)
    return reply


_MANAGE, _MANAGE_NEW = "manage volume", "manage volume=lake-new"
_TRIGGER = "write topic; list in/"
_SPEC = {"topic": "lake", "volume": "lake", "prefix": "in/none", "kinds": ["put"]}
_CALLS = {
    **_query("Tenancy.Authenticate"),
    **_query("Tenancy.OpenSpace", "any space", name="lake"),
    **_act(
        "Tenancy.OpenSpace: create",
        "manage space=lake-new",
        "spaces",
        name="lake-new",
        create=True,
        block_bytes=len(BLOCK),
    ),
    **_query("Tenancy.ListSpaces", "", "hidden-space"),
    **_query("Tenancy.DescribeSpace", "any space", name="lake"),
    **_act("Tenancy.DeleteSpace", "manage space=lake-new", "spaces", _spare_space, name="lake-new"),
    **_query("Tenancy.GetMap"),
    **_query("Tenancy.WatchMap"),
    **_query("Tenancy.DescribeTenant", "tenant"),
    **_query("Tenancy.ReadActivity", "tenant"),
    **_query("Tenancy.ReadCacheReport", "tenant"),
    **_query("Tenancy.CountPrompts"),
    **_query("Tenancy.ListGateways", protocol="sql"),
    **_act("Namespace.CreateVolume", _MANAGE_NEW, "volumes", name="lake-new"),
    **_query(
        "Namespace.DescribeVolume", "any volume", "hidden-rule", given.hidden_rule, name="lake"
    ),
    **_query("Namespace.ListVolumes", "", "hidden-volume"),
    **_query(
        "Namespace.ListVolumes: snapshots",
        "all paths",
        name="lake",
    ),
    **_act("Namespace.UpdateVolume", _MANAGE, "volumes", name="lake", quota_files=99),
    **_act(
        "Namespace.UpdateVolume: lift a quota",
        "tenant",
        "volumes",
        _quota,
        name="lake",
        quota_bytes=0,
    ),
    **_act(
        "Namespace.UpdateVolume: lower the audit level",
        "tenant",
        "volumes",
        name="lake",
        audit="off",
    ),
    **_act(
        "Namespace.UpdateVolume: lifecycle rules",
        f"{_MANAGE}; history",
        "volumes",
        name="lake",
        set_lifecycle=True,
        settings={"lifecycle": [{"id": "a", "prefix": "none/", "expire_after_ms": 86_400_000}]},
    ),
    **_act("Namespace.DeleteVolume", f"{_MANAGE}; history", "volumes", name="lake", force=True),
    **_act("Namespace.SnapshotVolume", _MANAGE, "volumes", name="lake", target="new"),
    **_act(
        "Namespace.CloneVolume",
        f"read volume; {_MANAGE_NEW}",
        "volumes",
        name="lake",
        target="lake-new",
    ),
    **_act(
        "Namespace.RollbackVolume",
        f"{_MANAGE}; history",
        "in/plain",
        given.snapshot,
        name="lake",
        target="old",
    ),
    **_act("Namespace.CreateAccessKey", "tenant", "keys", scope={"actions": ["read"]}),
    **_act("Namespace.RevokeAccessKey", "tenant", "keys", _spare_key),
    **_query("Namespace.ListAccessKeys", "", "hidden-key"),
    "Namespace.DeriveAccessKey": Row(
        _derive, "underived; read|list|create|delete-current in/", "DeriveAccessKey"
    ),
    **_act("Roles.PutRole", "tenant", "roles", name="new", trust=_TRUST),
    **_act("Roles.DeleteRole", "tenant", "roles", _role, name="hidden-key"),
    **_query("Roles.ListRoles", "tenant", "hidden-key", _role),
    **_act("Streams.CreateTopic", "manage topic=lake-new", "topics", topic="lake-new"),
    **_query("Streams.DescribeTopic", "any topic", topic="lake"),
    **_query("Streams.ListTopics", "", "hidden-topic"),
    **_act("Streams.UpdateTopic", "manage topic", "topics", topic="lake", partitions=2),
    **_act(
        "Streams.UpdateTopic: lower the audit level", "tenant", "topics", topic="lake", audit="off"
    ),
    **_act("Streams.DeleteTopic", "manage topic", "topics", topic="lake"),
    **_act("Streams.DeleteRecords", "delete topic", "topics", topic="lake", selected=[0]),
    "Streams.Fetch": Row(_fetch, "read topic", "Fetch lake", shows="marked-record"),
    **_query("Streams.ListOffsets", "", "hidden-group"),
    **_query("Streams.ListOffsets: of a group", "read topic=*", "marked-offset", group="group"),
    **_act("Streams.DeleteOffsets", "read topic; groups", "topics", topic="lake", group="group"),
    **_query(
        "Streams.ReadMembership", "read topic=*", "marked-member", _membership, group="stored"
    ),
    **_act("Triggers.PutTrigger", _TRIGGER, "triggers", name="trigger", spec=_SPEC),
    **_act("Triggers.BackfillTrigger", f"{_TRIGGER}; manage topic", "", _trigger, name="trigger"),
    **_act(
        "Triggers.DeleteTrigger", f"{_TRIGGER}; manage topic", "triggers", _trigger, name="trigger"
    ),
    **_query("Triggers.ListTriggers", "", "hidden-trigger"),
    **_query("TenantAudit.ListRecords", "audit", "hidden-volume", volume="hidden-volume"),
    **_query("TenantAudit.ListLogs", "audit"),
    **_query("TenantAudit.ReadLog", "audit", "hidden-volume", category="admin"),
    **_query("TenantAudit.GetAuditSettings", "audit"),
    **_act("TenantAudit.SetAuditSettings", "tenant", "audit settings", statements=False),
    "TenantAudit.RecordStatement": Row(
        rpc("TenantAudit.RecordStatement", action="Query", text="SELECT 1"), "", "Query SELECT 1"
    ),
}
_AWAY = "any volume=lake-away"
_SITES = {
    **_query("Sites.CheckCopy", "any volume; any volume=other", source="lake", target="other"),
    **_query("Sites.Locate", _AWAY, "", _away),
    **_query("Sites.DescribeSharing", _AWAY, "", _linked, name="lake-away"),
    # The home refuses a path, and records that in its own log.
    "Sites.Forward": Row(_forward, _AWAY, "", "", "marked-bytes", _away, reaches="read in/file"),
    **_share("Sites.ShareVolume", "lake-unshared", lambda it: "there" in it.sites),
    **_share("Sites.UnshareVolume", "lake-shared", lambda it: "there" not in it.sites),
    **_share("Sites.MoveHome", "lake-moved", lambda it: it.home == "there"),
    "Sites.PromoteReplica": Row(
        rpc("Sites.PromoteReplica", name="lake-away", home_is_lost=True),
        "tenant",
        given=_linked,
        fails="failed_precondition",  # The home is up.
    ),
}

_BATCHES = ("Namespace.Write", "Namespace.Read")
NATIVE = Protocol(
    "native",
    [
        *(it for it in METHODS if it.partition(".")[0] in _FOR_TENANTS and it not in _BATCHES),
        *(f"Write.{WriteOperation.Kind.Name(kind)}" for kind in FILE_OPERATIONS),
        *(f"Read.{name}" for name, kind in ReadOperation.Kind.items() if kind),
    ],
    {
        **{f"Write.{name}": row for name, row in _WRITES.items()},
        **{f"Read.{name}": row for name, row in _READS.items()},
        **_CALLS,
        **_SITES,
        **REVIEW_ROWS,
    },
    audited_as="native",
)
_FOR_OPERATORS = [name for name in METHODS if name.partition(".")[0] not in _FOR_TENANTS]
OPERATOR = Protocol(
    "operator",
    _FOR_OPERATORS,
    {name: Row(rpc(name), "operator") for name in _FOR_OPERATORS}
    | {"TokenExchange.AssumeRole": Row(_assume_role, "operator")},
    audited_as="native",
)
