"""What a cluster with the engines' defaults keeps of whole prompts while nodes fail or restart."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import numpy as np

import holdfast
from bench.figure import Bound, Figure
from bench.rolling_restart import (
    BLOCK_BYTES,
    NODE_MIB,
    NODES,
    PROMPT_BLOCKS_MAX,
    Counts,
    replay,
    serve,
)
from holdfast.engines._core.settings import EngineSettings
from holdfast.local_cluster.waiting import wait_for

_PROMPTS, _PROMPT_BLOCKS = 8, 2_000
_READY_S = 300.0


class HoldfastNodes:
    """The `Nodes` of a local cluster, with a space as an engine creates it."""

    def __init__(self, local: holdfast.LocalCluster, cluster: holdfast.Cluster) -> None:
        self.local = local
        redundancy = EngineSettings().space_redundancy
        self.space = cluster.space(
            "kv", block_bytes=BLOCK_BYTES, redundancy=redundancy, create=True
        )
        self._region = self.space.allocate(PROMPT_BLOCKS_MAX * BLOCK_BYTES)
        self.buffer = np.frombuffer(self._region.memory, np.uint64).reshape(PROMPT_BLOCKS_MAX, -1)

    def load(self, prompt: Sequence[int]) -> int:
        keys = _keys(prompt)
        if not (found := self.space.match(keys)):
            return 0
        return self.space.get(keys[:found], self._region.blocks(indices=range(found))).prefix

    def save(self, prompt: Sequence[int], first: int) -> None:
        rest = self._region.blocks(indices=range(first, len(prompt)))
        self.space.put(_keys(prompt[first:]), rest, first)

    def stop(self, node: int) -> None:
        self.local.data_nodes[node].stop()

    def start(self, node: int) -> None:
        self.local.data_nodes[node].start()
        self.local.wait_for_nodes(NODES)

    def wait_ready(self) -> None:
        files = [it.config_path.parent / "state" / "catching-up" for it in self.local.data_nodes]
        wait_for("readiness of all nodes", lambda: not any(it.exists() for it in files), _READY_S)


def _keys(prompt: Sequence[int]) -> list[bytes]:
    return [b"block/%d" % block for block in prompt]


@contextmanager
def holdfast_nodes() -> Iterator[HoldfastNodes]:
    """Starts the nodes, and stops them on leaving."""
    with (
        holdfast.local(data_nodes=NODES, arena_mib=NODE_MIB, flash_mib=0) as local,
        local.connect(transport="tcp") as cluster,
    ):
        yield HoldfastNodes(local, cluster)


def replayed(*, restarts: bool) -> Counts:
    """Replays the agents' sessions on a new cluster."""
    with holdfast_nodes() as nodes:
        return replay(nodes, restarts=restarts)


def measure() -> list[Figure]:
    """Returns `usable_with_a_node_down` and `hits_in_rolling_restart`."""
    calm, rolling = replayed(restarts=False), replayed(restarts=True)
    beside = {"undisturbed": f"{calm.usable:,} blocks", "restarting": f"{rolling.usable:,} blocks"}
    ratio = rolling.usable / calm.usable
    return [_node_down(), Figure("hits_in_rolling_restart", "", [ratio], Bound(0.9, 1), beside)]


def _node_down() -> Figure:
    total = _PROMPTS * _PROMPT_BLOCKS
    prompts = [range(first, first + _PROMPT_BLOCKS) for first in range(0, total, _PROMPT_BLOCKS)]
    with holdfast_nodes() as nodes:
        for prompt in prompts:
            serve(nodes, prompt)
        nodes.local.data_nodes[0].kill()
        usable = sum(serve(nodes, prompt) for prompt in prompts)
        beside = {"redundancy": nodes.space.redundancy}
    return Figure("usable_with_a_node_down", "", [usable / total], Bound(0.95, 1), beside)
