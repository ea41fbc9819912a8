"""The main loop of a worker process. The fork server preloads this module and its libraries."""

from __future__ import annotations

import json
import os
import re
import resource
import sys
from collections.abc import Iterator
from dataclasses import replace
from multiprocessing.connection import Connection

import pyarrow as pa
import structlog
from google.protobuf.message import DecodeError
from pyiceberg import exceptions as iceberg
from pyiceberg.io.pyarrow import UnsupportedPyArrowTypeException

from holdfast import Cluster, errors, on_behalf_of
from holdfast_gateways.runtime.client_cache import ClientCache
from holdfast_gateways.runtime.config import Upstream
from holdfast_gateways.sql.protocol import (
    DONE,
    MESSAGE,
    NO_RETRY,
    PULL,
    RETRY,
    Job,
    QueryLimits,
    out_of_memory,
    receive,
    send,
)
from holdfast_gateways.sql.sources.engine import Engine
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.worker.advice import with_advice
from holdfast_gateways.sql.worker.flight import FlightCall
from holdfast_gateways.sql.worker.probes import require_sound_libraries
from holdfast_gateways.tables.commit_reports import TablePath, reporting_commits
from holdfast_kvstore.errors import to_wire
from holdfast_kvstore.runtime.allocator import keep_freed_memory

_CLIENTS_MAX = 8
_STACK_BYTES = 100 << 20
_RECURSION_MAX = 100_000
_ENGINE_PREFIX = re.compile(r"^(DataFusion error: |Arrow error: |Execution error: )+")
_DISK_FULL = re.compile(r"\(os error (28|122)\)|used disk space during the spilling")
_ERRORS: dict[type[Exception], type[errors.HoldfastError]] = {
    iceberg.NoSuchTableError: errors.NotFound,
    iceberg.NoSuchNamespaceError: errors.NotFound,
    iceberg.TableAlreadyExistsError: errors.AlreadyExists,
    iceberg.NamespaceAlreadyExistsError: errors.AlreadyExists,
    iceberg.NamespaceNotEmptyError: errors.NotEmpty,
    iceberg.CommitFailedException: errors.ConditionFailed,
    iceberg.CommitStateUnknownException: errors.OutcomeUnknown,
    iceberg.ResolveError: errors.InvalidArgument,
    iceberg.ValidationError: errors.InvalidArgument,
    UnsupportedPyArrowTypeException: errors.InvalidArgument,
    pa.ArrowException: errors.InvalidArgument,
    DecodeError: errors.InvalidArgument,
    ValueError: errors.InvalidArgument,
}
_LOG = structlog.get_logger("gateway")


def serve(connection: Connection, upstream: Upstream, limits: QueryLimits) -> None:
    """Serves calls until the gateway ends."""
    keep_freed_memory()
    _allow_deep_recursion()
    engine = Engine(limits)

    def connect(tenant: str, key: str) -> Cluster:
        token = (lambda: job.gateway_token) if job.gateway_token else None
        return replace(upstream, token=token).connect(tenant, key)

    def allow_retry(is_allowed: bool) -> None:
        send(connection, RETRY if is_allowed else NO_RETRY)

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
                    Scope(client.cluster, job, engine, allow_retry) as scope,
                ):
                    if not job.is_probed:
                        require_sound_libraries(scope)
                        job = replace(job, is_probed=True)
                    call = FlightCall(scope)
                    for reply in call.run(_requests(connection)):
                        send(connection, MESSAGE, reply.SerializeToString())
                outcome = {"scanned_bytes": scope.scanned_bytes}
            except Exception as error:
                outcome = {"error": to_wire(_explained(error, engine))}
            outcome |= {"committed": [*committed], "is_probed": job.is_probed}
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


def _explained(error: Exception, engine: Engine) -> errors.HoldfastError:
    if isinstance(error, errors.HoldfastError):
        return error
    message = _ENGINE_PREFIX.sub("", str(error))
    if _DISK_FULL.search(message):
        room = f"its room on disk (at most {engine.limits.spill_bytes >> 20} MiB) is used up"
        return errors.QuotaExceeded(out_of_memory(engine.limits, f", and {room}").message)
    if isinstance(error, MemoryError) or "Resources exhausted: " in message:
        why = "a part of it" if engine.can_spill else "this gateway"
        return out_of_memory(engine.limits, f", and {why} cannot spill to disk")
    if type(error) is Exception:  # DataFusion raises plain Exceptions.
        return errors.InvalidArgument(with_advice(message))
    for theirs, ours in _ERRORS.items():
        if isinstance(error, theirs):
            return ours(message)
    _LOG.error("statement failed", exc_info=error)
    return errors.Internal("internal error in the gateway: see its log, and report the bug")
