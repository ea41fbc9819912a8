"""The main loop of a worker process. The fork server preloads this module and its libraries."""

from __future__ import annotations

import json
import os
import resource
import sys
from collections.abc import Iterator
from dataclasses import replace
from multiprocessing.connection import Connection

from holdfast import Cluster, on_behalf_of
from holdfast.errors import Internal
from holdfast_gateways.runtime.client_cache import ClientCache
from holdfast_gateways.runtime.config import Upstream
from holdfast_gateways.sql.engine.database import Database
from holdfast_gateways.sql.protocol import DONE, MESSAGE, PULL, Job, QueryLimits, receive, send
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.worker.errors import explained
from holdfast_gateways.sql.worker.flight import FlightCall
from holdfast_gateways.tables.commit_reports import TablePath, reporting_commits
from holdfast_gateways.tables.corrections import require_sound_pyiceberg
from holdfast_kvstore.errors import to_wire
from holdfast_kvstore.runtime.allocator import keep_freed_memory

_CLIENTS_MAX = 8
_STACK_BYTES = 100 << 20
_RECURSION_MAX = 100_000


def serve(connection: Connection, upstream: Upstream, limits: QueryLimits) -> None:
    """Serves calls until the gateway ends."""
    keep_freed_memory()
    _allow_deep_recursion()
    database = Database(limits)

    def connect(tenant: str, key: str) -> Cluster:
        token = (lambda: job.gateway_token) if job.gateway_token else None
        return replace(upstream, token=token).connect(tenant, key)

    clients = ClientCache(connect, _CLIENTS_MAX)
    try:
        while True:
            job = Job(**json.loads(receive(connection)[1]))
            outcome: dict[str, object]
            committed: set[TablePath] = set()
            try:
                with (
                    on_behalf_of(job.host),
                    reporting_commits(committed.add),
                    clients.lease(job.tenant, job.key) as client,
                    Scope(client.cluster, job, database) as scope,
                ):
                    require_sound_pyiceberg()
                    call = FlightCall(scope)
                    for reply in call.run(_requests(connection)):
                        send(connection, MESSAGE, reply.SerializeToString())
                outcome = {"scanned_bytes": scope.scanned_bytes}
            except Exception as error:
                outcome = {"error": to_wire(failure := explained(error, database))}
                if isinstance(failure, Internal):
                    database.reopen()
            database.end_call()
            outcome |= {"committed": [*committed]}
            send(connection, DONE, json.dumps(outcome).encode())
    except (EOFError, ConnectionError):
        os._exit(0)


def _allow_deep_recursion() -> None:
    """Raises the recursion limits, since generated chains of OR or UNION make very deep trees."""
    hard = resource.getrlimit(resource.RLIMIT_STACK)[1]
    soft = _STACK_BYTES if hard == resource.RLIM_INFINITY else min(_STACK_BYTES, hard)
    resource.setrlimit(resource.RLIMIT_STACK, (soft, hard))
    sys.setrecursionlimit(_RECURSION_MAX)


def _requests(connection: Connection) -> Iterator[bytes]:
    while True:
        send(connection, PULL)
        kind, payload = receive(connection)
        if kind == DONE:
            return
        yield payload
