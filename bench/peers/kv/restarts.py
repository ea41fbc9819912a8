"""Compares the blocks that Holdfast and Mooncake make agents compute again in a rolling restart."""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
from pathlib import Path

from bench import node_loss
from bench.figure import Bound, Figure
from bench.peers.folders import PEERS
from bench.peers.kv.comparison import ENVIRONMENT
from bench.rolling_restart import Counts

_TIMEOUT_S = 1_800


def measure(_rounds: int) -> list[Figure]:
    """Returns `recomputed_vs_mooncake`, from one replay of each side with and without restarts."""
    ours, theirs = node_loss.replayed(restarts=True), _mooncake("restarts")
    counts = {
        "Holdfast": ours,
        "Mooncake": theirs,
        "Holdfast undisturbed": node_loss.replayed(restarts=False),
        "Mooncake undisturbed": _mooncake("undisturbed"),
    }
    beside = {name: f"{it.recomputed:,} blocks" for name, it in counts.items()}
    ratio = ours.recomputed / theirs.recomputed
    return [Figure("recomputed_vs_mooncake", "", [ratio], Bound(0.5, 0.2, at_least=False), beside)]


def _mooncake(mode: str) -> Counts:
    with tempfile.TemporaryDirectory() as folder:
        result = Path(folder, "counts.json")
        done = subprocess.run(
            [PEERS / "bin" / "python", "-m", "bench.peers.kv.mooncake_nodes", result, mode],
            cwd=folder,
            env={**os.environ, **ENVIRONMENT},
            capture_output=True,
            timeout=_TIMEOUT_S,
            check=False,
        )
        if done.returncode:
            raise RuntimeError(f"Mooncake failed:\n{done.stderr.decode(errors='replace')[-3000:]}")
        return Counts(**json.loads(result.read_text()))
