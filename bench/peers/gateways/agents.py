"""What an agent's step costs the metadata leader, beside the cluster and mount of release 0.3.0."""

from __future__ import annotations

import json
import subprocess
import sys

from bench.figure import Bound, Figure
from bench.peers.gateways import agent_steps
from bench.peers.gateways.agent_steps import Cost
from tests.upgrade.release_cluster import ROOT, as_release

RELEASE = "b771c80f"
BOUNDS = {"commit": Bound(0.33, 0.15, at_least=False), "sqlite": Bound(0.2, 0.07, at_least=False)}
_TIMEOUT_S = 1800


def _costs(launcher: tuple[str, ...]) -> dict[str, Cost]:
    command = (*launcher, sys.executable, "-m", agent_steps.__name__)
    printed = subprocess.check_output(command, cwd=ROOT, timeout=_TIMEOUT_S)
    return {load: Cost(**fields) for load, fields in json.loads(printed).items()}


def _describe(cost: Cost) -> str:
    return f"{cost.leader_ms:.1f} ms ({cost.agents_per_core:.0f} agents for a core)"


def measure(_rounds: int) -> list[Figure]:
    """Divides the leader's CPU time for each kind of step by that of the release's leader."""
    released = _costs(as_release(RELEASE, is_optimized=True))
    ours = _costs(())
    return [
        Figure(
            f"agent_{load}_leader_cpu",
            "",
            [ours[load].leader_ms / released[load].leader_ms],
            bound,
            {"holdfast": _describe(ours[load]), RELEASE: _describe(released[load])},
        )
        for load, bound in BOUNDS.items()
    ]
