"""Measures the delays by which the metadata leader judges whether data nodes serve."""

from __future__ import annotations

import random
import shutil
import statistics
import time
import zlib
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from holdfast_datanode.cluster.traffic import WINDOW_S
from holdfast_datanode.cluster.view import View
from holdfast_kvstore.cluster.cluster_map import ClusterMap, Node
from holdfast_kvstore.errors import HoldfastError
from holdfast_kvstore.runtime.jobs import Job
from holdfast_native import Node as NativeNode
from holdfast_proto import meta_pb2 as pb

_SAMPLES = 5
"""The disk's delay is the median of this many samples, so that one hiccup does not count."""
_PAUSE_WINDOW_S, _LOST_SHARE_MIN = 3.5, 0.3
_SLEEP_S = (0.1, 0.4)
"""The length of a sleep is random, so that it cannot stay in step with periodic pauses."""
_DISK_SAMPLE_LIFE_S = 5.0
_WATCHERS = 3
_PROBE_INTERVAL_S = 1.0
_PROBE_DEADLINE_MS = 1_000
_FOLDER_INTERVAL_S = 2.0
_FOLDER_FREE_BYTES_MIN = 1 << 20
_MOVED = (
    *("bytes_received", "bytes_sent", "bytes_copied"),
    *("remote_bytes_read", "remote_bytes_written", "flash_read_bytes", "flash_written_bytes"),
)


class PauseMeter(Job):
    """Measures how late this process wakes from a sleep."""

    name = "pauses"

    def __init__(self) -> None:
        super().__init__()
        self._samples: deque[tuple[float, float]] = deque()
        """When each recent sleep began, and by how much it was too long."""
        self._due_s = self._began_s = time.monotonic()
        self.late_ms = 0.0

    def work(self) -> float:
        now_s, samples = time.monotonic(), self._samples
        samples.append((self._began_s, max(0.0, now_s - self._due_s)))
        while len(samples) > 1 and samples[1][0] < now_s - _PAUSE_WINDOW_S:
            samples.popleft()
        late_s = [seconds for _, seconds in samples]
        # A few long pauses leave the median at 0, so the mean counts once they take much time.
        is_lost = sum(late_s) > _LOST_SHARE_MIN * (now_s - samples[0][0])
        mean_s = statistics.fmean(late_s) if is_lost else 0.0
        self.late_ms = 1000 * max(statistics.median_low(late_s), mean_s)
        sleep_s = random.uniform(*_SLEEP_S)
        self._began_s, self._due_s = now_s, now_s + sleep_s
        return sleep_s


class PeerProbe(Job):
    """Connects to a few other data nodes in turn, through the port that clients use."""

    name = "probe"

    def __init__(self, node: NativeNode, view: View, ticket: Callable[[], bytes]) -> None:
        super().__init__()
        self._node, self._view, self._ticket = node, view, ticket
        self._turn = 0
        self.probes: Mapping[int, pb.Probe] = {}
        """The last result for each watched node. It is replaced, and never modified."""

    def work(self) -> float:
        map_ = self._view.map
        watched = watched_nodes(map_, self._view.node) if map_ else []
        probes = {it.id: self.probes[it.id] for it in watched if it.id in self.probes}
        if watched:
            self._turn += 1
            peer = watched[self._turn % len(watched)]
            probes.pop(peer.id, None)
            with suppress(HoldfastError):  # Heartbeats report a metadata node that is away.
                probes[peer.id] = self._probe(peer, self._ticket())
        self.probes = probes
        return _PROBE_INTERVAL_S

    def _probe(self, peer: Node, ticket: bytes) -> pb.Probe:
        result = pb.Probe(node=peer.id, incarnation=peer.incarnation)
        try:
            delay_us = self._node.probe_peer(peer.tcp_address, peer.id, ticket, _PROBE_DEADLINE_MS)
            result.delay_ms = delay_us / 1000
        except ConnectionError as error:
            result.delay_ms, result.error = _PROBE_DEADLINE_MS, str(error)
        return result


def watched_nodes(map_: ClusterMap, node_id: int) -> list[Node]:
    """Returns the nodes that follow this one in a ring. The ring is shuffled, because nodes with
    neighboring ids often share a host."""
    ring = sorted(map_.nodes, key=lambda node: zlib.crc32(b"%d" % node.id))
    own = next((index for index, node in enumerate(ring) if node.id == node_id), None)
    return [] if own is None else (ring[own + 1 :] + ring[:own])[:_WATCHERS]


class FolderWatch(Job):
    """Notices a full file system under the data directory. It has a thread of its own, because a
    hung file system blocks the question."""

    name = "folder"

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self._folder = folder
        self.is_full = False

    def work(self) -> float:
        self.is_full = shutil.disk_usage(self._folder).free < _FOLDER_FREE_BYTES_MIN
        return _FOLDER_INTERVAL_S


class Vitals:
    """Builds the `NodeVitals` of each heartbeat from the results of its `jobs`."""

    def __init__(
        self, probe: PeerProbe, folder: Path, monotonic_s: Callable[[], float] = time.monotonic
    ) -> None:
        self._pauses, self._probe, self._folder = PauseMeter(), probe, FolderWatch(folder)
        self.jobs = (self._pauses, self._probe, self._folder)
        self._monotonic_s = monotonic_s
        self._before: Mapping[str, Any] = {}
        self._moved: deque[tuple[float, int]] = deque()
        self._disk_ms: deque[tuple[float, float]] = deque(maxlen=_SAMPLES)

    def measure(self, stats: Mapping[str, Any], *, is_behind: bool) -> pb.NodeVitals:
        now_s, then, self._before = self._monotonic_s(), self._before, stats

        def growth(name: str) -> int:
            return int(stats.get(name, 0) - then.get(name, 0))

        if writes := growth("flash_disk_writes"):
            self._disk_ms.append((now_s, growth("flash_disk_write_us") / writes / 1000))
        recent = [ms for at_s, ms in self._disk_ms if now_s - at_s < _DISK_SAMPLE_LIFE_S]
        return pb.NodeVitals(
            pause_ms=self._pauses.late_ms,
            disk_ms=statistics.median_low(recent) if recent else None,
            disk_waiting_ms=stats.get("flash_waiting_us", 0) / 1000,
            is_flash_failed=bool(stats.get("flash_failed")),
            is_folder_full=self._folder.is_full,
            moved_bytes_per_s=self._moved_bytes_per_s(stats, now_s),
            is_behind=is_behind,
            probes=self._probe.probes.values(),
        )

    def _moved_bytes_per_s(self, stats: Mapping[str, Any], now_s: float) -> float:
        """Returns the mean of the last seconds. A paused node works in bursts, which must not make
        it look busy."""
        samples = self._moved
        samples.append((now_s, moved := sum(int(stats.get(name, 0)) for name in _MOVED)))
        while len(samples) > 1 and samples[1][0] <= now_s - WINDOW_S:
            samples.popleft()
        then_s, before = samples[0]
        return (moved - before) / max(now_s - then_s, WINDOW_S)
