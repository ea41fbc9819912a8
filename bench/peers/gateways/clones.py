"""Many agents side by side, each in a mount of its own clone: what they cost the leader."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from bench.cpu import cpu_seconds
from bench.figure import Figure
from bench.peers.gateways.store import BUCKET
from bench.peers.gateways.stores import Holdfast
from bench.peers.gateways.work_tree import clone, make_repository, seconds_of

MOUNTS, COMMITS, FILES_PER_COMMIT = 32, 5, 10
_SETTLE_S = 75.0
"""Until the garbage of the work is collected."""
_IDLE_S = 20.0


def _work(repository: Path, agent: int) -> None:
    for commit in range(COMMITS):
        for number in range(FILES_PER_COMMIT):
            (repository / f"new-{commit}-{number}").write_text(f"{agent} {commit} {number} " * 300)
        for command in ("add .", "commit -qm work", "status --short"):
            seconds_of("git", *command.split(), directory=repository)


def _cores(pid: int, load: Callable[[], object]) -> tuple[float, float]:
    """Returns the cores that a process has used during a load, and the load's seconds."""
    began_s, used_s = time.perf_counter(), cpu_seconds(pid)
    load()
    seconds = time.perf_counter() - began_s
    return (cpu_seconds(pid) - used_s) / seconds, seconds


def measure(_rounds: int) -> list[Figure]:
    """Returns the leader's cores while all agents commit, and while their mounts are idle."""
    with Holdfast() as store, tempfile.TemporaryDirectory() as name, ExitStack() as stack:
        make_repository(source := Path(name))
        store.serve_files()
        leader, cluster = store.pids()["meta-1"], stack.enter_context(store.connect())
        with store.mounted("--write-back") as mount:
            clone(source, mount / "repository")
        volumes = [cluster.volume(BUCKET).clone(f"agent-{agent}") for agent in range(MOUNTS)]
        repositories, mounts = [], stack.enter_context(ExitStack())
        for volume in volumes:
            store.mounted_volume = volume.name
            repositories.append(mounts.enter_context(store.mounted("--write-back")) / "repository")
        with ThreadPoolExecutor(MOUNTS) as agents:
            busy, busy_s = _cores(
                leader, lambda: list(agents.map(_work, repositories, range(MOUNTS)))
            )
        time.sleep(_SETTLE_S)
        idle, _ = _cores(leader, lambda: time.sleep(_IDLE_S))
        for agent, volume in enumerate(volumes):
            seconds_of("git", "fsck", "--connectivity-only", directory=repositories[agent])
            if volume.get("repository/new-0-0") != f"{agent} 0 0 ".encode() * 300:
                raise RuntimeError(f"the clone of agent {agent} has wrong bytes")
        mounts.close()
        alone, _ = _cores(leader, lambda: time.sleep(_IDLE_S))
    per_commit = f"{1000 * busy * busy_s / MOUNTS / COMMITS:.0f} ms"
    return [
        Figure(
            "mount_clones_leader_cores",
            "cores",
            [busy],
            None,
            {"time": f"{busy_s:.0f} s", "leader's CPU for a commit": per_commit},
        ),
        Figure("mount_idle_leader_cores", "cores", [idle], None, {"no mounts": f"{alone:.3f}"}),
    ]
