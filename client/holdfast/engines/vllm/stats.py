"""The connector's counters, in vLLM's classes for statistics and Prometheus metrics."""

from __future__ import annotations

from typing import Any

from prometheus_client import Counter
from vllm.distributed.kv_transfer.kv_connector.v1.metrics import (
    KVConnectorPromMetrics,
    KVConnectorStats,
)


class HoldfastStats(KVConnectorStats):
    """Counter increments since the last report. `docs/reference/engines.md` explains the names."""

    def reset(self) -> None:
        self.data.clear()

    def aggregate(self, other: KVConnectorStats) -> KVConnectorStats:
        for name, amount in other.data.items():
            self.data[name] = self.data.get(name, 0) + amount
        return self

    def reduce(self) -> dict[str, int | float]:
        return {name: round(amount, 3) for name, amount in sorted(self.data.items())}

    def is_empty(self) -> bool:
        return not self.data


class HoldfastPromMetrics(KVConnectorPromMetrics):
    """Exports the counters as metrics such as `vllm:holdfast_total{event="load_blocks_good"}`."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._counter = self._counter_cls(
            name="vllm:holdfast",
            documentation="Events of the Holdfast connector, by type.",
            labelnames=[*self._labelnames, "event"],
        )

    def observe(self, transfer_stats_data: dict[str, Any], engine_idx: int = 0) -> None:
        labels = self.per_engine_labelvalues[engine_idx]
        for event, amount in transfer_stats_data.items():
            counter: Counter = self._counter.labels(*labels, event)
            counter.inc(amount)
