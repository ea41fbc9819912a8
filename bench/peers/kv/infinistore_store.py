"""InfiniStore in its TCP mode."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path

import infinistore

from bench.peers.kv.store import CAPACITY_BYTES, Buffer
from tests.support.servers import free_port, is_listening, start_server

# The server exempts itself from the OOM killer, which needs a privilege that a benchmark lacks.
_SERVER = "import infinistore.server as s; s.prevent_oom = lambda: None; s.main()"


class InfiniStore:
    """Its TCP client returns a new array for each block, which is copied to the destination."""

    def __init__(self, source: Buffer, destination: Buffer) -> None:
        port, management = free_port(), free_port()
        server = [
            *(sys.executable, "-c", _SERVER, "--host", "127.0.0.1", "--service-port", port),
            *("--manage-port", management, "--prealloc-size", CAPACITY_BYTES >> 30),
            *("--link-type", "IB", "--log-level", "warning"),
        ]
        stub = {"LD_PRELOAD": str(Path(sys.prefix, "verbs_stub.so"))}
        start_server(server, lambda: is_listening(management), stub)
        config = infinistore.ClientConfig(
            host_addr="127.0.0.1",
            service_port=port,
            connection_type=infinistore.TYPE_TCP,
            log_level="error",
        )
        self._client = infinistore.InfinityConnection(config)
        self._client.connect()
        self._source, self._destination = source, list(destination.array)

    def key(self, number: int) -> str:
        return f"block/{number:016d}"

    def put(self, keys: Sequence[str], blocks: Sequence[int]) -> None:
        source = self._source
        for key, block in zip(keys, blocks, strict=True):
            self._client.tcp_write_cache(key, source.addresses[block], source.block_bytes)

    def get(self, keys: Sequence[str], blocks: Sequence[int]) -> None:
        for key, block in zip(keys, blocks, strict=True):
            self._destination[block][:] = self._client.tcp_read_cache(key)

    def delete(self, keys: Sequence[str]) -> None:
        self._client.delete_keys(keys)

    def close(self) -> None:
        self._client.close()
