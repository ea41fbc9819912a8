"""Runs the catalog's operations in a tenant's worker, the only process that parses its tables."""

from __future__ import annotations

import json
import re
from urllib.parse import parse_qsl

from pyiceberg.exceptions import CommitStateUnknownException

from holdfast import Volume
from holdfast.errors import InvalidArgument, Unauthenticated
from holdfast_gateways.iceberg.messages import EXPECTED_ERRORS, error_body, status_of
from holdfast_gateways.iceberg.operations import LEVEL_SEPARATOR, OPERATIONS, Call, Json
from holdfast_gateways.runtime.client import Client
from holdfast_gateways.runtime.metrics import is_fault
from holdfast_gateways.tables import Warehouse
from holdfast_gateways.tables.commit_reports import TablePath, reporting_commits
from holdfast_kvstore.runtime.request_metrics import OK


def handle(client: Client, facts: Json, body: bytes) -> tuple[Json, bytes]:
    """Runs one operation. Returns its outcome (status, code, changed tables) and response body."""
    parts, query = facts["parts"], dict(parse_qsl(facts["query"]))
    name = parts.get("prefix") or re.sub(r"^\w+://|/$", "", query.get("warehouse", ""))
    if not name:
        raise InvalidArgument("set the catalog's property `warehouse` to the name of a volume")
    namespace = tuple(parts.get("namespace", "").split(LEVEL_SEPARATOR))
    table = (*namespace, parts.get("table", ""))

    def run(volume: Volume) -> Json | None:
        where = (client.cluster, Warehouse(volume), namespace, table)
        return OPERATIONS[facts["endpoint"]](Call(*where, query, body, **facts["caller"]))

    committed: list[TablePath] = []
    is_at_fault = False
    try:
        with reporting_commits(committed.append):
            result = client.volumes.run(name, run)
        status, code = 204 if result is None else 200, OK
    except Unauthenticated:  # It must propagate, so that the key's client is closed.
        raise
    except EXPECTED_ERRORS as error:
        (status, code), result = status_of(error), error_body(error)
        is_at_fault = is_fault(error) or isinstance(error, CommitStateUnknownException)
    content = b"" if result is None else json.dumps(result, separators=(",", ":")).encode()
    outcome = {"status": status, "code": code, "is_fault": is_at_fault, "committed": committed}
    return outcome, content
