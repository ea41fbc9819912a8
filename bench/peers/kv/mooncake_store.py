"""Mooncake Store over TCP, with its zero-copy calls on registered memory."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from mooncake.store import MooncakeDistributedStore

from bench.peers.kv.store import CAPACITY_BYTES, Buffer
from tests.support.servers import free_port, is_listening, start_server

_STAGING_BYTES = 16 << 20


class Mooncake:
    """A master, a process that contributes the memory, and a client."""

    def __init__(self, source: Buffer, destination: Buffer) -> None:
        rpc, http = start_master()
        start_contributor(rpc, http, CAPACITY_BYTES)
        self._store = connect(rpc, http, 0)
        self._source, self._destination = source, destination
        for buffer in (source, destination):
            if self._store.register_buffer(buffer.addresses[0], buffer.array.nbytes):
                raise RuntimeError("register_buffer failed")

    def key(self, number: int) -> str:
        return f"block/{number:016d}"

    def put(self, keys: Sequence[str], blocks: Sequence[int]) -> None:
        addresses = [self._source.addresses[block] for block in blocks]
        codes = self._store.batch_put_from(keys, addresses, [self._source.block_bytes] * len(keys))
        if any(codes):
            raise RuntimeError(f"batch_put_from failed: {codes}")

    def get(self, keys: Sequence[str], blocks: Sequence[int]) -> None:
        addresses = [self._destination.addresses[block] for block in blocks]
        sizes = [self._destination.block_bytes] * len(keys)
        if len(keys) == 1:
            read = [self._store.get_into(keys[0], addresses[0], sizes[0])]
        else:
            read = self._store.batch_get_into(keys, addresses, sizes)
        if read != sizes:
            raise RuntimeError(f"get failed: {read}")

    def delete(self, keys: Sequence[str]) -> None:
        self._store.batch_remove(keys, True)

    def close(self) -> None:
        self._store.close()


def start_master() -> tuple[int, int]:
    """Starts the master, and returns its ports for calls and for metadata."""
    rpc, http = free_port(), free_port()
    master = [
        Path(sys.prefix, "bin", "mooncake_master"),
        *("--rpc_address=127.0.0.1", f"--rpc_port={rpc}", f"--metrics_port={free_port()}"),
        *("--enable_http_metadata_server=true", "--http_metadata_server_host=127.0.0.1"),
        f"--http_metadata_server_port={http}",
    ]
    start_server(master, lambda: is_listening(rpc, http))
    return rpc, http


def start_contributor(rpc: int, http: int, nbytes: int) -> subprocess.Popen[bytes]:
    """Starts a process that gives the store `nbytes` of memory until it gets SIGTERM."""
    ready = Path("mooncake-ready")
    ready.unlink(missing_ok=True)
    return start_server([sys.executable, "-m", __name__, rpc, http, nbytes, ready], ready.exists)


def connect(rpc: int, http: int, contributed_bytes: int) -> Any:
    """Returns a client of the store."""
    store = MooncakeDistributedStore()
    metadata, master = f"http://127.0.0.1:{http}/metadata", f"127.0.0.1:{rpc}"
    code = store.setup("127.0.0.1", metadata, contributed_bytes, _STAGING_BYTES, "tcp", "", master)
    if code:
        raise RuntimeError(f"Mooncake's setup failed with code {code}")
    return store


if __name__ == "__main__":
    contributor = connect(*map(int, sys.argv[1:4]))
    signal.signal(signal.SIGTERM, lambda *_: None)
    Path(sys.argv[4]).touch()
    signal.pause()
    contributor.close()  # Tells the master that the memory is gone.
    os._exit(0)
