"""The operations of the Iceberg REST API. Each returns the response's JSON, or None for a 204."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, TypeVar
from urllib.parse import quote

from pyiceberg.exceptions import NoSuchTableError, ValidationError
from pyiceberg.partitioning import UNPARTITIONED_PARTITION_SPEC
from pyiceberg.table.sorting import UNSORTED_SORT_ORDER
from pyiceberg.typedef import Identifier

from holdfast import Cluster
from holdfast.errors import InvalidArgument
from holdfast_gateways.iceberg import messages
from holdfast_gateways.iceberg.outside_files import outside_reads
from holdfast_gateways.tables import TableState, Warehouse
from holdfast_kvstore.objects.access import NO_SESSION_TOKEN, VIEW_TOKEN_PREFIX

LEVEL_SEPARATOR = "\x1f"
Json = dict[str, Any]
_Message = TypeVar("_Message", bound=messages.Message)
_WITHOUT_RETRIES = re.compile(r"PyIceberg/0\.([0-9]|1[01])\.")
"""Matches the user agents of clients that give up an append at its first conflict."""


@dataclass(frozen=True, slots=True)
class Call:
    """One authenticated request."""

    cluster: Cluster
    warehouse: Warehouse
    namespace: Identifier
    table: Identifier
    """The levels of the table's namespace, followed by the table's name."""
    query: Mapping[str, str]
    body: bytes
    s3_url: str
    wants_key: bool
    user_agent: str

    def parsed(self, kind: type[_Message]) -> _Message:
        """Returns the body as a message of type `kind`. Raises InvalidArgument if it is not one."""
        try:
            return kind.model_validate_json(self.body)
        except (ValueError, LookupError, TypeError, AttributeError, ValidationError) as error:
            raise messages.invalid_body(error) from None


def _config(call: Call) -> Json:
    endpoints = [endpoint for endpoint in OPERATIONS if "{prefix}" in endpoint]
    return {"defaults": {}, "overrides": {"prefix": call.warehouse.name}, "endpoints": endpoints}


def _list_namespaces(call: Call) -> Json:
    parent = call.query.get("parent")
    levels = tuple(parent.split(LEVEL_SEPARATOR)) if parent else ()
    return {"namespaces": call.warehouse.list_namespaces(levels)}


def _create_namespace(call: Call) -> Json:
    request = call.parsed(messages.CreateNamespace)
    call.warehouse.create_namespace(request.namespace, request.properties or {})
    return {"namespace": request.namespace, "properties": request.properties or {}}


def _load_namespace(call: Call) -> Json:
    properties = call.warehouse.load_namespace_properties(call.namespace)
    return {"namespace": call.namespace, "properties": properties}


def _namespace_exists(call: Call) -> None:
    call.warehouse.load_namespace_properties(call.namespace)


def _drop_namespace(call: Call) -> None:
    call.warehouse.drop_namespace(call.namespace)


def _update_properties(call: Call) -> Json:
    request = call.parsed(messages.UpdateProperties)
    removals, updates = request.removals or set(), request.updates or {}
    if both := removals & updates.keys():
        raise InvalidArgument(f"the property {min(both)!r} is both updated and removed")
    return vars(call.warehouse.update_namespace_properties(call.namespace, removals, updates))


def _list_tables(call: Call) -> Json:
    tables = call.warehouse.list_tables(call.namespace)
    return {"identifiers": [{"namespace": one[:-1], "name": one[-1]} for one in tables]}


def _create_table(call: Call) -> Json:
    request = call.parsed(messages.CreateTable)
    name = (*call.namespace, request.name)
    staged = call.warehouse.stage(
        name,
        request.table_schema,
        request.location,
        request.partition_spec or UNPARTITIONED_PARTITION_SPEC,
        request.write_order or UNSORTED_SORT_ORDER,
        request.properties or {},
    )
    # The table's access key is issued first, so that a failure there leaves no table behind.
    access = _access(call, name, staged)
    state = staged if request.stage_create else call.warehouse.create(name, staged.metadata)
    return _described(state) | access


def _register_table(call: Call) -> Json:
    request = call.parsed(messages.RegisterTable)
    name = (*call.namespace, request.name)
    state = call.warehouse.register(name, request.metadata_location, bool(request.overwrite))
    return _described(state) | _access(call, name, state)


def _load_table(call: Call) -> Json:
    state = call.warehouse.state_of(call.table)
    return _described(state) | _access(call, call.table, state)


def _load_credentials(call: Call) -> Json:
    state = call.warehouse.state_of(call.table)
    key = vended_key(call.cluster, state)
    return {"storage-credentials": [{"prefix": state.metadata.location, "config": key}]}


def _table_exists(call: Call) -> None:
    if not call.warehouse.table_exists(call.table):
        raise NoSuchTableError("Table does not exist")


def _update_table(call: Call) -> Json:
    request = call.parsed(messages.CommitTable)
    retries = not _WITHOUT_RETRIES.match(call.user_agent)
    state = call.warehouse.commit(
        call.table, request.requirements, request.updates, retries, checks_files=True
    )
    return _described(state)


def _drop_table(call: Call) -> None:
    if call.query.get("purgeRequested", "").lower() == "true":
        call.warehouse.purge_table(call.table)
    else:
        call.warehouse.drop_table(call.table)


def _rename_table(call: Call) -> None:
    request = call.parsed(messages.RenameTable)
    names = ((*one.namespace, one.name) for one in (request.source, request.destination))
    call.warehouse.rename(*names)


def _described(state: TableState) -> Json:
    location = {"metadata-location": state.metadata_location} if state.metadata_location else {}
    return location | {"metadata": state.metadata.model_dump(mode="json")}


def _access(call: Call, name: Identifier, state: TableState) -> Json:
    config = storage_settings(call.s3_url, state)
    if call.wants_key:
        config |= vended_key(call.cluster, state, renewed_as=name)
    return {"config": config}


_NAMESPACE = "/v1/{prefix}/namespaces/{namespace}"
_TABLE = _NAMESPACE + "/tables/{table}"
OPERATIONS: dict[str, Callable[[Call], Json | None]] = {
    "GET /v1/config": _config,
    "GET /v1/{prefix}/namespaces": _list_namespaces,
    "POST /v1/{prefix}/namespaces": _create_namespace,
    f"GET {_NAMESPACE}": _load_namespace,
    f"HEAD {_NAMESPACE}": _namespace_exists,
    f"DELETE {_NAMESPACE}": _drop_namespace,
    f"POST {_NAMESPACE}/properties": _update_properties,
    f"GET {_NAMESPACE}/tables": _list_tables,
    f"POST {_NAMESPACE}/tables": _create_table,
    f"POST {_NAMESPACE}/register": _register_table,
    f"GET {_TABLE}": _load_table,
    f"GET {_TABLE}/credentials": _load_credentials,
    f"HEAD {_TABLE}": _table_exists,
    f"POST {_TABLE}": _update_table,
    f"DELETE {_TABLE}": _drop_table,
    "POST /v1/{prefix}/tables/rename": _rename_table,
}
"""The handlers by method and path, in the notation in which the catalog advertises endpoints."""


def storage_settings(s3_url: str, state: TableState) -> dict[str, str]:
    """Returns the FileIO properties that point a client at the S3 gateway."""
    bucket = state.io.bucket
    # The aliases make Java read a cloned table's older files from the clone, with any credentials.
    aliases = {f"s3.access-points.{one}": bucket for one in state.io.origins if one != bucket}
    if (token := _session_token(state)) != NO_SESSION_TOKEN:
        aliases["s3.session-token"] = token
    return aliases | {
        "s3.endpoint": s3_url,
        "s3.path-style-access": "true",
        # The gateway accepts any region. Without one, clients would ask AWS for it.
        "s3.region": "us-east-1",
        "client.region": "us-east-1",
    }


def _session_token(state: TableState) -> str:
    """Returns the token with which the S3 gateway finds a table's files in a snapshot or clone,
    although their locations name the volumes in which they were written."""
    name, origins = state.io.volume.name, state.io.origins
    if origins == [name]:
        return NO_SESSION_TOKEN
    return f"{VIEW_TOKEN_PREFIX}{name}/{','.join(origins)}"


def vended_key(cluster: Cluster, state: TableState, renewed_as: Identifier = ()) -> dict[str, str]:
    """Issues a key for the table's location, and returns it as FileIO properties.

    The key can also read the table's `outside_reads`, as far as the caller can.

    Args:
        cluster: The caller's client.
        state: The table.
        renewed_as: The table's name, under which Java clients renew the key before it expires.
    """
    io = state.io
    actions = ["read", "list"] if io.volume.is_snapshot else None
    key = cluster.keys.derive(
        io.bucket, state.directory, actions=actions, reads=outside_reads(state)
    )
    properties = {
        "s3.access-key-id": key.id,
        "s3.secret-access-key": key.secret,
        "s3.session-token": _session_token(state),
        "s3.session-token-expires-at-ms": str(key.expires_at_ms),
    }
    if renewed_as:
        namespace, table = quote(LEVEL_SEPARATOR.join(renewed_as[:-1])), quote(renewed_as[-1])
        path = f"v1/{io.volume.name}/namespaces/{namespace}/tables/{table}/credentials"
        properties["client.refresh-credentials-endpoint"] = path
    return properties
