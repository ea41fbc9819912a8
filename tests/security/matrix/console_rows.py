"""The routes of the console."""

import json
from urllib.parse import urlencode

from holdfast_gateways.console.api import ROUTES
from tests.security.matrix import given
from tests.security.matrix.caller import Failed
from tests.security.matrix.framework import Protocol, Row
from tests.security.matrix.sql_rows import FILE
from tests.security.matrix.tenant import ISSUER

_JSON = {"Content-Type": "application/json"}
_TRUST = {"issuer": ISSUER, "audience": "holdfast"}
_SESSIONS = {}
_ROWS = {}


def _request(cell, route, headers, values):
    method, name = route.split()
    query, body = (urlencode(values), "") if method == "GET" else ("", json.dumps(values))
    if name == "file/upload":
        query, body = urlencode(values), "uploaded"
    path = f"/{name}" if name.startswith("download/") else f"/api/{name}?{query}"
    reply = cell.caller.http("console", method, path, body.encode(), headers)
    if reply.status != 200:
        raise Failed(json.loads(reply.body)["code"], reply.body)
    return reply


def _log_in(cell):
    """Returns the headers of a new session."""
    reply = _request(cell, "POST login", _JSON, {"key": cell.key.token, "tenant": cell.key.tenant})
    cookie, token = reply.headers["Set-Cookie"], json.loads(reply.body)["csrf_token"]
    return _JSON | {"Cookie": cookie.partition(";")[0], "X-Holdfast-CSRF": token}


def send(cell, route, **values):
    if cell.key.id not in _SESSIONS:
        _SESSIONS[cell.key.id] = _log_in(cell)
    return _request(cell, route, _SESSIONS[cell.key.id], values).body


def _row(row, needs, record="", changes="", shows="", given=None, **values):
    def call(cell):
        prepared = {"id": cell.given} if isinstance(cell.given, str) else {}
        return send(cell, row.partition(":")[0], **{"volume": "lake"} | values | prepared)

    _ROWS[row] = Row(call, needs, record, changes, shows, given)


def _link(cell):
    return json.loads(send(cell, "POST file/link", volume="lake", path="in/file"))["url"]


def _function(cell):
    """Registers the function `lake` with one dead letter, as a worker does."""
    cluster = cell.tenant.cluster
    cluster.topic("fn.lake", create=True, properties={"holdfast.function": "lake"})
    error = [("holdfast-error", b"marked-letter")]
    cluster.topic("fn.lake.dead", create=True).produce(b"{}", headers=error)


def _role(cell):
    cell.tenant.cluster.roles.create(
        "hidden-key", claims={"sub": "*"}, rules=["read"], replace=True, **_TRUST
    )


def _is_replayed(cell):
    return cell.tenant.cluster.streams.describe("fn.lake").ranges[0].end_offset == 1


_TENANTS = ("create", "quotas", "qos", "limits", "suspend", "resume", "delete")
for _name in (
    *("GET cluster", "GET sites", "GET tenants", "POST nodes/drain", "POST nodes/undrain"),
    *(f"POST tenants/{it}" for it in _TENANTS),
):
    _row(_name, "operator")
_ROWS["POST login"] = Row(_log_in)
_ROWS["POST logout"] = Row(lambda cell: _request(cell, "POST logout", _log_in(cell), {}).body)
_ROWS["download"] = Row(
    lambda cell: send(cell, f"GET {_link(cell)}"),
    "read in/file",
    "Open in/file",
    "",
    "marked-bytes",
)
_ROWS["download: the link of the tenant's own key"] = Row(
    lambda cell: send(cell, f"GET {cell.given}"),
    record="Open in/file",
    shows="marked-bytes",
    given=_link,
    reaches="tenant",
)
_MANAGE, _STAT = "manage volume", "read|list in/file"
_row("GET session", "")
_row("GET tenant", "tenant", shows="hidden-space")
_row("GET cache", "tenant", shows="hidden-space")
_row("GET audit", "audit", shows="hidden-volume", volume="hidden-volume")
_row("POST audit/verify", "audit")
_row("GET audit/settings", "tenant")
_row(
    "POST audit/settings",
    "tenant",
    "SetAuditSettings",
    "audit settings",
    default_level="all",
    statements="off",
)
_row("GET keys", "", shows="hidden-key")
_row("POST keys/create", "tenant", "CreateAccessKey", "keys", actions="read")
_row("POST keys/revoke", "tenant", "RevokeAccessKey", "keys", given=given.spare_key)
_row("GET roles", "tenant", shows="hidden-key", given=_role)
_NEW_ROLE = {"name": "new", "claims": "sub=*", "actions": "read", "lifetime": "1h", **_TRUST}
_row("POST roles/create", "tenant", "PutRole", "roles", **_NEW_ROLE)
_row("POST roles/delete", "tenant", "DeleteRole", "roles", given=_role, name="hidden-key")
_row("GET gateways", "", shows="hidden-volume")
_row("GET tables", "", "*")
_TABLE = {"namespace": "in", "name": "table"}
_row("GET table", "read in/", "Open in/table.iceberg", shows="marked-column", **_TABLE)
_row("GET topics", "", shows="hidden-topic")
_row("GET topic", "any topic", topic="lake")
_row("GET functions", "", "*", shows="hidden-trigger marked-letter", given=_function)
_row(
    "POST functions/replay",
    "read topic=fn.lake.dead; delete topic=fn.lake.dead; write topic=fn.lake",
    "AppendRecords fn.lake",
    _is_replayed,
    given=_function,
    name="lake",
)
_row("GET volumes", "", shows="hidden-volume")
_row("POST volumes/create", "manage volume=lake-new", "CreateVolume", "volumes", name="lake-new")
_row("GET volume", "any volume", "*", shows="marked-name", prefix="in/")
_row("GET file", _STAT, "Stat in/file", shows="marked-bytes marked-attribute", path="in/file")
_row("POST file/link", _STAT, "Stat in/file", path="in/file")
# It looks for a folder of that name, which is recorded only for a key that may read or list.
_row("POST file/check", "create in/new", "*", path="in/new", size="8")
_row("POST file/upload", "create in/new", "Put in/new", "in/new", path="in/new")
_row(
    "POST file/upload: replacing",
    "write in/plain",
    "Put in/plain",
    "in/plain",
    path="in/plain",
    replace="yes",
)
_row("POST query", "read in/file", "Open in/file", shows="marked-bytes", statement=FILE)
_row("POST query: its text", "", "Query SELECT 1", statement="SELECT 1")
_row("POST snapshots/create", _MANAGE, "SnapshotVolume", "volumes", name="new")
_OLD = {"given": given.snapshot, "name": "old"}
_row("POST snapshots/delete", f"{_MANAGE}; history", "DeleteVolume", "volumes", **_OLD)
_row("POST snapshots/rollback", f"{_MANAGE}; history", "RollbackVolume", "in/plain", **_OLD)
_row(
    "POST snapshots/clone",
    "read volume; manage volume=lake-new",
    "CloneVolume",
    "volumes",
    name="lake-new",
)
_CLONE = {"given": given.changed_clone, "volume": "lake-new"}
_row(
    "GET changes",
    "any volume=lake-new; list in/ or list out/",
    "Diff",
    shows="marked-name hidden-name",
    **_CLONE,
)
_row(
    "GET changes/patch",
    "any volume=lake-new; list in/file; read in/file",
    "Open in/file",
    shows="marked-bytes",
    path="in/file",
    source="in/file",
    **_CLONE,
)
_ROWS["POST changes/merge"] = Row(
    lambda cell: send(cell, "POST changes/merge", volume="lake-new"),
    "any volume=lake-new",
    "MergeVolume",
    "in/new",
    given=lambda cell: cell.tenant.lake.clone("lake-new").put("in/new", b"new"),
    reaches="list in/new; read in/new; create in/new",
)

CONSOLE = Protocol(
    "console", [*ROUTES, "POST login", "POST logout", "download"], _ROWS, "console sql"
)
