"""Sends the requests that a gateway refuses by itself to the cluster's audit log."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from threading import Lock
from typing import Any, NamedTuple

from holdfast import GatewayClient
from holdfast.errors import HoldfastError, InvalidArgument
from holdfast_gateways.runtime.claims import loggable_tenant
from holdfast_kvstore.objects.access import KEY_ID
from holdfast_kvstore.runtime.jobs import Job
from holdfast_kvstore.security.audit import REPORTED_MAX
from holdfast_proto import audit_pb2 as pb

_INTERVAL_S = 0.5
_DETAILED_MAX = 64
_TEXT_BYTES_MAX = 1024


class Refusal(NamedTuple):
    """A refused request. Equal ones are counted together. All fields except `key_id` and `tenant`
    must come from a trusted source."""

    address: str = ""
    key_id: str = ""
    tenant: str = ""
    is_authenticated: bool = False
    action: str = ""
    reason: str = ""
    volume: str = ""
    path: str = ""


class RefusalReporter(Job):
    """A job that counts refusals in bounded memory, and reports them. Thread-safe."""

    name, retry_s = "report-refusals", _INTERVAL_S

    def __init__(self, protocol: str) -> None:
        super().__init__()
        self.client: GatewayClient
        """The client that sends the reports. The gateway sets it before the job starts."""
        self._protocol = protocol
        self._lock = Lock()
        self._counts: Counter[Refusal] = Counter()
        self._report: list[pb.Refusal] = []

    def add(self, refusal: Refusal) -> None:
        """Counts one refusal. If there are too many different ones, it drops their details."""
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

    def work(self) -> float:
        """Sends the refusals counted so far, or retries the report that failed last time."""
        if report := self._report or self._take():
            self._report = report
            self.client.report_refusals(report)
            self._report = []
        return _INTERVAL_S

    def finish(self) -> None:
        with suppress(HoldfastError):
            self.work()

    def _take(self) -> list[pb.Refusal]:
        with self._lock:
            counts, self._counts = self._counts, Counter()
        return [
            pb.Refusal(
                count=count,
                protocol=self._protocol,
                **{name: _bounded(value) for name, value in refusal._asdict().items()},
            )
            for refusal, count in counts.items()
        ]


def _bounded(value: Any) -> Any:
    if not isinstance(value, str):
        return value
    return value.encode(errors="replace")[:_TEXT_BYTES_MAX].decode(errors="ignore")
