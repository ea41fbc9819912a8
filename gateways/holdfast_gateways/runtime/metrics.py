"""The Prometheus metrics of a gateway or a mount."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from threading import Lock
from typing import Any

import structlog
from prometheus_client.metrics_core import Metric as Family
from prometheus_client.registry import Collector

from holdfast.errors import (
    Busy,
    ConfigInvalid,
    Corrupt,
    DeadlineExceeded,
    Internal,
    OutcomeUnknown,
    Unavailable,
)
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.metrics import Histogram, Metric, families
from holdfast_kvstore.runtime.metrics_server import MetricsServer, is_private
from holdfast_kvstore.runtime.request_metrics import OTHER, RequestMetrics
from holdfast_kvstore.security.secret import load_secret

PREFIX = "holdfast_gateway_"
_PER_TENANT = (
    Metric("tenant_requests", "counter", "Authenticated requests", ("gateway", "tenant")),
    Metric("tenant_received_bytes", "counter", "Bytes received in them", ("gateway", "tenant")),
    Metric("tenant_sent_bytes", "counter", "Bytes sent in response", ("gateway", "tenant")),
)
METRICS = (
    Metric("info", "gauge", "Always 1", ("gateway",)),
    Metric(
        "requests",
        "counter",
        "Finished requests, with the code `ok` or the protocol's name of the error",
        ("gateway", "operation", "code"),
    ),
    Metric(
        "request_duration_seconds",
        "histogram",
        "Time from the arrival of a request to the end of its response",
        ("gateway", "operation"),
    ),
    Metric(
        "faults", "counter", "Requests that failed through no fault of the caller", ("gateway",)
    ),
    *_PER_TENANT,
)
"""Every metric of a gateway."""
Values = dict[str, dict[tuple[str, ...], Any]]
"""Metric values, by the metric's name and then by its label values."""
TENANTS_MAX = 256
"""The most tenants that get their own series. Later ones are counted together."""
_LOG = structlog.get_logger("gateway")


def is_fault(error: BaseException) -> bool:
    """Returns whether the gateway or the cluster, and not the caller, is to blame for an error.

    A worker's death during a call does not count, because the likely cause is the tenant's own file
    or memory limit.
    """
    kinds = Corrupt | DeadlineExceeded | Internal | OutcomeUnknown | Unavailable
    if not isinstance(error, kinds) or isinstance(error, Busy):
        return False
    return error.reason is not Reason.WORKER_ENDED


@dataclass(frozen=True, slots=True)
class MetricsEndpoint:
    """Where metrics are served. Raises ConfigInvalid if beyond loopback without a token."""

    listen: str | None = None
    """`host:port`; None serves no metrics."""
    token: str | None = None
    """ "file:PATH" or "env:NAME" of the bearer token that a scrape must present."""

    def __post_init__(self) -> None:
        if self.listen is None:
            if self.token is not None:
                raise ConfigInvalid("--metrics-token needs --metrics-listen")
            return
        try:
            is_allowed = is_private(self.listen, self.token)
        except ValueError as error:
            raise ConfigInvalid(f"the metrics address {error}") from None
        if not is_allowed:
            raise ConfigInvalid(
                f"other machines can reach the metrics address {self.listen}: pass "
                "--metrics-token, or listen on 127.0.0.1"
            )

    def check(self) -> None:
        """Raises ConfigInvalid if the token cannot be read."""
        if self.token is not None:
            load_secret(self.token, what="metrics token")


class GatewayMetrics(Collector):
    """Records the requests of the gateway `name`, and serves the metrics. Thread-safe."""

    def __init__(self, name: str, endpoint: MetricsEndpoint) -> None:
        self._name = name
        self._endpoint = endpoint
        self._requests = RequestMetrics(name)
        self._lock = Lock()
        self._faults = 0
        self._tenants: dict[str, list[int]] = {}
        """Each tenant's counters, in the order of `_PER_TENANT`."""
        self._server: MetricsServer | None = None
        self.other_workers: Callable[[], Iterable[Values]] = list
        """Returns the values of the gateway's other processes, which a scrape adds up."""

    def observe(
        self,
        operation: str,
        code: str,
        seconds: float | None,
        *,
        is_fault: bool = False,
        tenant: str = "",
        received_bytes: int = 0,
        sent_bytes: int = 0,
    ) -> None:
        """Adds a finished request to the metrics.

        Args:
            operation: The operation's name in the protocol. It becomes a metric label, so it must
                come from a fixed set, and never from the client's input.
            code: "ok", or the protocol's name of the error.
            seconds: The request's duration. Pass None to leave it out of the latency metric, for a
                request whose client decides how long it lasts, such as a long poll.
            is_fault: Whether the gateway or the cluster caused the error, and not the client.
            tenant: The authenticated tenant, if any.
            received_bytes: The size of the request.
            sent_bytes: The size of the response.
        """
        self._requests.observe(operation, code, seconds)
        with self._lock:
            self._faults += is_fault
            if not tenant:
                return
            if tenant not in self._tenants and len(self._tenants) >= TENANTS_MAX:
                tenant = OTHER
            counts = self._tenants.setdefault(tenant, [0, 0, 0])
            counts[0] += 1
            counts[1] += received_bytes
            counts[2] += sent_bytes

    def values(self) -> Values:
        values = self._requests.values()
        with self._lock:
            values["faults"] = {(self._name,): self._faults}
            for index, metric in enumerate(_PER_TENANT):
                values[metric.name] = {
                    (self._name, tenant): counts[index] for tenant, counts in self._tenants.items()
                }
        return values

    def collect(self) -> Iterable[Family]:
        values = self.values()
        for other in self.other_workers():
            for name, series in other.items():
                for labels, value in series.items():
                    values[name][labels] = _sum(value, values[name].get(labels))
        return families(PREFIX, METRICS, values | {"info": {(self._name,): 1}})

    def start(self) -> None:
        """Serves the metrics if they have an address. Raises ConfigInvalid, FailedPrecondition."""
        if self._endpoint.listen is not None:
            self._server = MetricsServer(self._endpoint.listen, self, token=self._endpoint.token)
            _LOG.info("serving metrics", gateway=self._name, listen=self._server.address)

    def stop(self) -> None:
        if self._server is not None:
            self._server.close()


def _sum(first: Any, second: Any) -> Any:
    if second is None or not isinstance(first, Histogram):
        return first + second if second else first
    pairs = zip(first.buckets, second.buckets, strict=True)
    return Histogram([(bound, a + b) for (bound, a), (_, b) in pairs], first.total + second.total)
