"""Sends the requests that a gateway refuses by itself to the cluster's audit log."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from threading import Event, Lock, Thread
from typing import Any, NamedTuple

import structlog

from holdfast import GatewayClient
from holdfast.errors import HoldfastError, InvalidArgument
from holdfast_gateways.runtime.claims import loggable_tenant
from holdfast_gateways.runtime.config import Upstream
from holdfast_kvstore.objects.access import KEY_ID
from holdfast_kvstore.security.audit import REPORTED_MAX
from holdfast_proto import audit_pb2 as pb

_INTERVAL_S = 0.5
_DETAILED_MAX = 64
_TEXT_BYTES_MAX = 1024
_LOG = structlog.get_logger("gateway")


class Refusal(NamedTuple):
    """What equal refusals have in common. Only `key_id` and `tenant` may be unchecked claims."""

    address: str = ""
    key_id: str = ""
    tenant: str = ""
    is_authenticated: bool = False
    action: str = ""
    reason: str = ""
    volume: str = ""
    path: str = ""


class RefusalReporter:
    """Counts refusals in bounded memory. Without a gateway token it does nothing. Thread-safe."""

    def __init__(self, upstream: Upstream) -> None:
        self._upstream = upstream
        self._lock = Lock()
        self._counts: Counter[Refusal] = Counter()
        self._stopping = Event()
        self._thread = Thread(target=self._run, name="gateway-refusals", daemon=True)

    def add(self, refusal: Refusal) -> None:
        """Counts one refusal. In a flood, it keeps less and less of it."""
        if not refusal.is_authenticated:
            key_id, tenant = refusal.key_id if KEY_ID.fullmatch(refusal.key_id) else "", ""
            with suppress(InvalidArgument):
                tenant = loggable_tenant(refusal.tenant)
            refusal = refusal._replace(key_id=key_id, tenant=tenant)
        with self._lock:
            if refusal not in self._counts and len(self._counts) >= _DETAILED_MAX:
                refusal = Refusal(*refusal[:4], reason="on various objects")
            if refusal not in self._counts and len(self._counts) >= REPORTED_MAX - 1:
                refusal = Refusal(reason="too many different refusals to list")
            self._counts[refusal] += 1

    def start(self) -> None:
        """Starts to report."""
        self._thread.start()

    def stop(self) -> None:
        """Waits briefly for the last report."""
        self._stopping.set()
        if self._thread.is_alive():
            self._thread.join(2 * _INTERVAL_S)

    def _run(self) -> None:
        upstream = self._upstream
        if upstream.token is None:
            return
        client = GatewayClient(upstream.address, upstream.token, upstream.metadata_s, upstream.tls)
        report: list[pb.Refusal] = []
        is_last = False
        while not is_last:
            is_last = self._stopping.wait(_INTERVAL_S)
            if report := report or self._take():
                try:
                    client.report_refusals(report)
                    report = []
                except HoldfastError as error:
                    _LOG.warning("cannot report refusals to the audit log", reason=error.message)
        client.close()

    def _take(self) -> list[pb.Refusal]:
        with self._lock:
            counts, self._counts = self._counts, Counter()
        return [
            pb.Refusal(
                count=count,
                protocol=self._upstream.protocol,
                **{name: _bounded(value) for name, value in refusal._asdict().items()},
            )
            for refusal, count in counts.items()
        ]


def _bounded(value: Any) -> Any:
    if not isinstance(value, str):
        return value
    return value.encode(errors="replace")[:_TEXT_BYTES_MAX].decode(errors="ignore")
