"""Reads of a 1 GiB file at a site other than its home, beside the home and beside raw TCP."""

from __future__ import annotations

import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import partial
from threading import Thread

import numpy as np

import holdfast
from bench import native
from bench.bed import MIB
from bench.figure import Bound, Figure
from bench.pairs import Pairs, Sample, alternate
from tests.support.sites.group import SiteGroup
from tests.support.sites.proxy import DelayingProxy

NBYTES = 1024 * MIB
DELAY_S = 0.05
"""In each direction."""
BYTES_PER_S = 125_000_000
"""1 Gbit/s."""
COLD_ROUNDS_MAX = 3
CLIENTS, STREAMS = 8, 4
LAYOUTS = {
    "home": holdfast.LocalLayout(arena_mib=1280, flash_mib=2048),
    "near": holdfast.LocalLayout(arena_mib=1280),
    "far": holdfast.LocalLayout(arena_mib=1280),
}
_STEP_BYTES = 64 * MIB
_PROBE_BYTES = MIB // 16


class Bed:
    """One file at the site `home`, shared with the other two."""

    def __init__(self, sites: SiteGroup, home: holdfast.Cluster, near: holdfast.Cluster) -> None:
        self._sites, self._near = sites, near
        self._sharing = home.sharing("files")
        self._volume = home.volume("files", create=True)
        self._memory = np.zeros(NBYTES, np.uint8)
        native.raw_fill(self._memory.data, 1)
        self._probes = self._memory[::_PROBE_BYTES].copy()
        self._volume.put("file", self._memory)
        for site in ("near", "far"):
            self._sharing.share(site)
        self._away = near.volume("files")

    def read_at_home(self) -> Sample:
        """Reads the file at its home."""
        return self._read(self._volume)

    def read_warm(self) -> Sample:
        """Reads the file at another site."""
        return self._read(self._away)

    def read_cold(self) -> Sample:
        """The same, after that site has dropped its cache."""
        self._sharing.unshare("near")
        self._sharing.share("near")
        before = self._sites.link_bytes("home", "near")
        self._away = self._near.volume("files")
        sample = self._read(self._away)
        if self._sites.link_bytes("home", "near") - before < NBYTES:
            raise RuntimeError("the cache was not empty")
        return sample

    def link_bytes_of_clients(self) -> int:
        """Returns what crosses the link when clients at the third site read the file at once."""

        def read(_: int) -> None:
            buffer = np.zeros(_STEP_BYTES, np.uint8)
            with self._sites.clusters["far"].connect() as cluster:
                volume = cluster.volume("files")
                for at in range(0, NBYTES, _STEP_BYTES):
                    volume.read_into("file", buffer, at)
                    wanted = self._probes[at // _PROBE_BYTES :][: _STEP_BYTES // _PROBE_BYTES]
                    if not np.array_equal(buffer[::_PROBE_BYTES], wanted):
                        raise RuntimeError("a read returned other bytes than were written")

        before = self._sites.link_bytes("home", "far")
        with ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(read, range(CLIENTS)))
        return self._sites.link_bytes("home", "far") - before

    def _read(self, volume: holdfast.Volume) -> Sample:
        self._memory[::_PROBE_BYTES] = ~self._probes
        began_s = time.perf_counter()
        volume.read_into("file", self._memory)
        sample = Sample(NBYTES, time.perf_counter() - began_s)
        if not np.array_equal(self._memory[::_PROBE_BYTES], self._probes):
            raise RuntimeError("a read returned other bytes than were written")
        return sample


@contextmanager
def bed(bytes_per_s: int | None = BYTES_PER_S) -> Iterator[Bed]:
    """Starts the three sites."""
    with (
        SiteGroup(LAYOUTS, DELAY_S, bytes_per_s) as sites,
        sites.clusters["home"].connect() as home,
        sites.clusters["near"].connect() as near,
    ):
        yield Bed(sites, home, near)


def raw_tcp(bytes_per_s: int | None = BYTES_PER_S) -> Sample:
    """Asks for as many bytes as the file has, over plain TCP streams through such a proxy."""
    share, block = NBYTES // STREAMS, bytes(MIB)

    def send(connection: socket.socket) -> None:
        with connection:
            connection.recv(1)
            for _ in range(share // MIB):
                connection.sendall(block)

    def accept(listener: socket.socket) -> None:
        with suppress(OSError):
            for _ in range(STREAMS):
                Thread(target=send, args=listener.accept()[:1], daemon=True).start()

    def receive(port: int, _: int) -> None:
        buffer, left = bytearray(MIB), share
        with socket.create_connection(("127.0.0.1", port), timeout=60) as connection:
            connection.sendall(b"?")
            while left:
                if not (received := connection.recv_into(buffer)):
                    raise RuntimeError("a raw stream ended early")
                left -= received

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(STREAMS) as pool:
        Thread(target=accept, args=(listener,), daemon=True).start()
        target = f"127.0.0.1:{listener.getsockname()[1]}"
        with closing(DelayingProxy(target, DELAY_S, bytes_per_s)) as proxy:
            began_s = time.perf_counter()
            list(pool.map(partial(receive, int(proxy.address.rpartition(":")[2])), range(STREAMS)))
            return Sample(NBYTES, time.perf_counter() - began_s)


def cold_read(running: Bed, rounds: int) -> Figure:
    """The first read against raw TCP."""
    samples = [(running.read_cold(), raw_tcp()) for _ in range(min(rounds, COLD_ROUNDS_MAX))]
    pairs = Pairs(tuple(ours for ours, _ in samples), tuple(raw for _, raw in samples))
    beside = pairs.rates_beside("MB/s", 1e-6)
    return Figure("site_cold_read_vs_link", "", pairs.rate_ratios(), Bound(0.7, 0.9), beside)


def warm_read(running: Bed, rounds: int) -> Figure:
    """Later reads against those at the home."""
    pairs = alternate(running.read_warm, running.read_at_home, rounds)
    beside = pairs.rates_beside("GB/s", 1e-9)
    return Figure("site_warm_read_vs_home", "", pairs.rate_ratios(), Bound(0.8, 0.95), beside)


def link_bytes(running: Bed) -> Figure:
    """The traffic of concurrent first reads against the file's size."""
    ratio = running.link_bytes_of_clients() / NBYTES
    return Figure("site_link_bytes", "", [ratio], Bound(1.1, 1.02, at_least=False), {})


def measure(rounds: int) -> list[Figure]:
    """Returns the three figures."""
    with bed() as running:
        return [cold_read(running, rounds), warm_read(running, rounds), link_bytes(running)]
