"""Puts beside a node that is up and does not serve, against the same node killed. It needs root."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress

import holdfast
from bench.figure import Bound, Figure
from tests.support.faults.own_disk import why_no_own_disk
from tests.support.faults.sick_cluster import SickCluster, sick_cluster
from tests.support.faults.stutter import stuttering

FAULTS = ("hung_disk", "slow_disk", "stutter", "wrong_clock", "full_file_system", "leader_stutter")
DETECTION_S, KILLED_S, SAMPLE_S = 30, 8, 8
FILE_BYTES = 64 << 10
_PAUSE_S = 0.05
"""Between the puts before a sample, which would otherwise fill the flash."""


def is_possible() -> bool:
    """Whether this process can give a node a file system of its own."""
    return not why_no_own_disk()


def measure() -> list[Figure]:
    """The worst ratio over the faults, each on a new cluster of four data nodes."""
    rates = {fault: _rates(fault) for fault in FAULTS}
    beside = {fault: f"{sick:.0f} / {killed:.0f} puts/s" for fault, (sick, killed) in rates.items()}
    worst = min(sick / killed for sick, killed in rates.values())
    return [Figure("puts_beside_a_sick_node", "", [worst], Bound(0.8, 1), beside)]


def _rates(fault: str) -> tuple[float, float]:
    with (
        sick_cluster(data_nodes=4, metadata_nodes=3, flash_mib=1024) as scene,
        scene.local.connect() as cluster,
    ):
        volume = cluster.volume("data", create=True, redundancy="mirror:2")
        _put_for(volume, 2, _PAUSE_S)
        victim, inject = _victim(scene, fault)
        with inject():
            _put_for(volume, DETECTION_S, _PAUSE_S)
            sick = _put_for(volume, SAMPLE_S)
        victim.kill()
        _put_for(volume, KILLED_S, _PAUSE_S)
        return sick, _put_for(volume, SAMPLE_S)


def _victim(
    scene: SickCluster, fault: str
) -> tuple[holdfast.DaemonProcess, Callable[[], AbstractContextManager[None]]]:
    if fault != "leader_stutter":
        return scene.node, scene.faults[fault]
    leader = scene.local.members[scene.local.admin.status().leader_id - 1]
    return leader, lambda: stuttering(leader.pid)


def _put_for(volume: holdfast.Volume, seconds: float, pause_s: float = 0) -> float:
    """Returns the acknowledged puts per second."""
    data, began_s, puts = os.urandom(FILE_BYTES), time.monotonic(), 0
    while time.monotonic() < began_s + seconds:
        with suppress(holdfast.Busy, holdfast.Unavailable, holdfast.DeadlineExceeded):
            volume.put(os.urandom(8).hex(), data)
            puts += 1
        if pause_s:
            time.sleep(pause_s)
    return puts / (time.monotonic() - began_s)
