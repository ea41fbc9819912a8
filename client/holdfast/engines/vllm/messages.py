"""The messages between the scheduler side and the workers, wrapped in vLLM's classes."""

from __future__ import annotations

from dataclasses import dataclass

from vllm.distributed.kv_transfer.kv_connector.v1.base import (
    KVConnectorHandshakeMetadata,
    KVConnectorMetadata,
    KVConnectorWorkerMetadata,
)

from holdfast.engines.vllm.model.heads import KvShard
from holdfast.engines.vllm.step import Report, Step


@dataclass
class HoldfastMetadata(KVConnectorMetadata):
    """The message from the scheduler side to the workers at each step."""

    step: Step | None


@dataclass
class HoldfastWorkerMetadata(KVConnectorWorkerMetadata):
    """The message from a worker to the scheduler side at each step."""

    report: Report

    def aggregate(self, other: KVConnectorWorkerMetadata) -> KVConnectorWorkerMetadata:
        assert isinstance(other, HoldfastWorkerMetadata)
        self.report.join(other.report)
        return self


@dataclass
class HoldfastShards(KVConnectorHandshakeMetadata):
    """A worker's handshake: the KV shards that it holds, or the reason why it holds none."""

    shards: tuple[KvShard, ...]
    reason: str
