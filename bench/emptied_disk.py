"""The time until files are redundant again after one of six data nodes has lost its disk."""

from __future__ import annotations

import os
import time

import numpy as np

import holdfast
from bench.figure import Bound, Figure
from holdfast.local_cluster.waiting import wait_for
from holdfast_proto import meta_pb2 as pb

NODES, FILES, FILE_BYTES = 6, 600, 1 << 18
LIMIT = "\n[workers]\nrebuild_mib_per_s = 2\n"
"""On one machine, only a limit gives each node a bandwidth of its own, as its link and drive do."""
OUT_AFTER_MS = 8_000
DEADLINE_S = 300


def measure(pairs: int) -> list[Figure]:
    """A node that starts again with an empty disk, against one that is marked out."""
    seconds = [(_seconds(restarts=True), _seconds(restarts=False)) for _ in range(pairs)]
    emptied_s, out_s = np.median(seconds, axis=0)
    beside = {"emptied": f"{emptied_s:.1f} s", "out": f"{out_s:.1f} s"}
    ratios = [emptied / out for emptied, out in seconds]
    return [Figure("rebuild_emptied_vs_out", "", ratios, Bound(1.3, 1, False), beside)]


def _seconds(*, restarts: bool) -> float:
    """Counts from the node's start, or from the moment at which it is marked out."""
    layout = holdfast.LocalLayout(
        data_nodes=NODES, arena_mib=32, flash_mib=256, out_after_ms=OUT_AFTER_MS
    )
    with holdfast.LocalCluster(layout) as local, local.connect() as cluster:
        for node in local.data_nodes:
            node.config_path.write_text(node.config_path.read_text() + LIMIT)
        local.restart()
        files = {f"f{number}": os.urandom(FILE_BYTES) for number in range(FILES)}
        volume = cluster.volume("data", create=True, redundancy="ec:2+2")
        volume.batch.put(files)
        wait_for("redundancy", lambda: _is_redundant(local), DEADLINE_S)
        victim = local.data_nodes[0]
        victim.kill()
        victim.config_path.with_name("flash").unlink()
        if restarts:
            victim.start()
        else:
            wait_for("the node to be out", lambda: _has_node_out(local), DEADLINE_S)
        began_s = time.monotonic()
        time.sleep(3)
        wait_for("the rebuild", lambda: _is_redundant(local), DEADLINE_S)
        taken_s = time.monotonic() - began_s
        if volume.batch.get(files) != list(files.values()):
            raise RuntimeError("files were lost")
    return taken_s


def _has_node_out(local: holdfast.LocalCluster) -> bool:
    return any(node.state == pb.NODE_STATE_OUT for node in local.admin.list_nodes().nodes)


def _is_redundant(local: holdfast.LocalCluster) -> bool:
    time.sleep(0.2)
    summary = local.admin.scan().summary
    return not (summary.degraded_chunks or summary.unavailable_chunks)
