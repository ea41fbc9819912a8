"""The routes of the Iceberg catalog, which run in the tenant's worker process."""

import json
from urllib.parse import urlencode

from holdfast_gateways.iceberg.operations import OPERATIONS
from holdfast_gateways.tables import Warehouse
from tests.security.matrix.caller import Failed
from tests.security.matrix.framework import Protocol, Row

_CODES = {401: "unauthenticated", 403: "permission_denied", 500: "internal"}
_LOGIN = "POST /v1/oauth/tokens"
_NAMESPACES = "/v1/{prefix}/namespaces"
_NAMESPACE = _NAMESPACES + "/{namespace}"
_TABLE = _NAMESPACE + "/tables/{table}"
_READ = "read in/"
_WRITE = f"{_READ}; write in/"
_DROP = f"{_READ}; delete-current in/"
_POINTER = "in/table.iceberg"
_ROWS = {}


def _checked(reply):
    if reply.status >= 300:
        raise Failed(_CODES.get(reply.status, reply.status), reply.body)
    return reply.body


def _log_in(cell):
    key = cell.key
    form = urlencode(
        {"client_id": "" if key.rules is None else key.id, "client_secret": key.secret}
    )
    return _checked(cell.caller.http("iceberg", *_LOGIN.split(), form.encode()))


def _row(name, needs, record="", changes="", shows="", given=None, *, at="in", query="", body=None):
    method, path = name.partition(": ")[0].split()
    target = path.format(prefix="lake", namespace=at, table="table") + query

    def call(cell):
        headers = {"Authorization": f"Bearer {cell.key.token}"}
        if "credentials" not in target:  # They have a row of their own.
            headers["X-Iceberg-Access-Delegation"] = "none"
        content = b"" if body is None else json.dumps(body | (cell.given or {})).encode()
        return _checked(cell.caller.http("iceberg", method, target, content, headers))

    _ROWS[name] = Row(call, needs, record, changes, shows, given)


def _metadata(cell):
    return {
        "metadata-location": Warehouse(cell.tenant.lake).load_table("in.table").metadata_location
    }


def _move(namespace):
    source = {"namespace": ["in"], "name": "table"}
    return {"source": source, "destination": {"namespace": [namespace], "name": "new"}}


_SCHEMA = {"type": "struct", "fields": [{"id": 1, "name": "a", "type": "long", "required": False}]}
_COMMIT = {"requirements": [], "updates": [{"action": "set-properties", "updates": {"a": "b"}}]}
_RENAME = "POST /v1/{prefix}/tables/rename"
_ROWS[_LOGIN] = Row(_log_in)
_row("GET /v1/config", "any volume", query="?warehouse=lake")
_row(f"GET {_NAMESPACES}", "list volume", "List")
_row(
    f"POST {_NAMESPACES}",
    f"{_READ}; create in/",
    "Put in/new/*",
    "in/new/",
    body={"namespace": ["in", "new"]},
)
_row(f"GET {_NAMESPACE}", _READ, "Open in/*", shows="marked-property")
_row(f"HEAD {_NAMESPACE}", _READ, "Open in/*")
_row(
    f"DELETE {_NAMESPACE}", f"{_DROP}; list in/", "Delete in/empty/*", "in/empty/", at="in%1Fempty"
)
_row(f"POST {_NAMESPACE}/properties", _WRITE, "Put in/*", "in/", body={"updates": {"a": "b"}})
_row(f"GET {_NAMESPACE}/tables", f"{_READ}; list in/", "List in/")
_row(
    f"POST {_NAMESPACE}/tables",
    _WRITE,
    "Put in/new.iceberg",
    "in/new",
    body={"name": "new", "schema": _SCHEMA},
)
_row(
    f"POST {_NAMESPACE}/register",
    f"{_WRITE}; read out/; write out/",
    "Put out/new.iceberg",
    "out/new",
    given=_metadata,
    at="out",
    body={"name": "new"},
)
_row(f"GET {_TABLE}", _READ, f"Open {_POINTER}", shows="marked-column")
_row(f"GET {_TABLE}/credentials", f"{_READ}; underived", f"Open {_POINTER}")
_row(f"HEAD {_TABLE}", "read|list in/", f"Stat {_POINTER}")
_row(f"POST {_TABLE}", _WRITE, f"Put {_POINTER}", _POINTER, "marked-column", body=_COMMIT)
_row(f"DELETE {_TABLE}", _DROP, f"Delete {_POINTER}", _POINTER)
_row(
    f"DELETE {_TABLE}: purge",
    f"{_DROP}; list in/",
    "Delete in/table-*",
    "in/table-",
    query="?purgeRequested=true",
)
_row(_RENAME, f"{_WRITE}; {_DROP}", "Rename in/new.iceberg", "in/new", body=_move("in"))
_row(
    f"{_RENAME}: move",
    f"{_DROP}; list in/; read out/; write out/",
    "Copy out/*",
    "out/new",
    body=_move("out"),
)

ICEBERG = Protocol("iceberg", [*OPERATIONS, _LOGIN], _ROWS)
