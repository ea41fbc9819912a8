"""`python -m bench.peers.kv.mooncake_nodes`: replays agents' sessions on Mooncake Store with its
default settings, and writes the counts to a file. It runs in the peers' environment."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import asdict
from itertools import takewhile
from pathlib import Path

import numpy as np

from bench.peers.kv.mooncake_store import connect, start_contributor, start_master
from bench.peers.kv.store import Buffer
from bench.rolling_restart import BLOCK_BYTES, NODE_MIB, NODES, PROMPT_BLOCKS_MAX, replay

_REQUEST_S = 0.1
"""The least time for a request. Mooncake evicts no block within seconds after a read, so a faster
replay would fill it with blocks that real sessions would have left long before."""


class MooncakeNodes:
    """A master, the processes that contribute memory, and a client that contributes none."""

    def __init__(self) -> None:
        self._ports = start_master()
        self._nodes: dict[int, subprocess.Popen[bytes]] = {}
        for node in range(NODES):
            self.start(node)
        self._store = connect(*self._ports, 0)
        self._blocks = Buffer(PROMPT_BLOCKS_MAX * BLOCK_BYTES, BLOCK_BYTES)
        if self._store.register_buffer(self._blocks.addresses[0], self._blocks.array.nbytes):
            raise RuntimeError("register_buffer failed")
        self.buffer = self._blocks.array.view(np.uint64)
        self._due_s = 0.0

    def load(self, prompt: Sequence[int]) -> int:
        time.sleep(max(0.0, self._due_s - time.monotonic()))
        self._due_s = time.monotonic() + _REQUEST_S
        keys = _keys(prompt)
        if not (found := _leading(self._store.batch_is_exist(keys), 1)):
            return 0
        addresses, sizes = self._blocks.addresses[:found], [BLOCK_BYTES] * found
        return _leading(self._store.batch_get_into(keys[:found], addresses, sizes), BLOCK_BYTES)

    def save(self, prompt: Sequence[int], first: int) -> None:
        addresses = self._blocks.addresses[first : len(prompt)]
        self._store.batch_put_from(_keys(prompt[first:]), addresses, [BLOCK_BYTES] * len(addresses))

    def stop(self, node: int) -> None:
        self._nodes[node].terminate()
        self._nodes[node].wait(60)

    def start(self, node: int) -> None:
        self._nodes[node] = start_contributor(*self._ports, NODE_MIB << 20)

    def wait_ready(self) -> None:
        """A node that has started has nothing to catch up on."""


def _keys(prompt: Sequence[int]) -> list[str]:
    return [f"block/{block}" for block in prompt]


def _leading(codes: Sequence[int], wanted: int) -> int:
    return len(list(takewhile(wanted.__eq__, codes)))


if __name__ == "__main__":
    counts = replay(MooncakeNodes(), restarts=sys.argv[2] == "restarts")
    Path(sys.argv[1]).write_text(json.dumps(asdict(counts)))
    os._exit(0)  # Mooncake can hang in its exit handlers.
