"""`python -m bench.peers.gateways.agent_steps`: what an agent's step costs the metadata leader.

It measures the Holdfast that Python imports, which may be a release, and prints JSON.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import sqlite3
import subprocess
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import asdict, dataclass
from pathlib import Path
from random import Random
from statistics import median

from bench.cpu import cpu_seconds
from bench.peers.gateways.store import BUCKET, TIMEOUT_S
from bench.peers.gateways.stores import Holdfast
from bench.peers.gateways.work_tree import (
    FILES,
    GIT_ENVIRONMENT,
    clone,
    make_repository,
    path_of,
    seconds_of,
)
from bench.peers.isolation import enter_private_namespaces

AGENTS, STEPS, FILES_PER_COMMIT, SELECTS = 16, 3, 10, 20
PERIOD_S = 10
"""The time from the start of an agent's step to the start of its next one."""
_WARM_UP_STEPS = 2
"""After these, the leader collects the garbage of steps at the rate at which they make it."""
_SETTLE_S = 25
"""Until the garbage of the preparation is collected."""
_IDLE_S = 15

Step = Callable[[Path, int], None]
"""Takes the directory of an agent's mount and the number of the step."""


@dataclass(frozen=True)
class Cost:
    """The cost of one kind of step."""

    leader_ms: float
    """The leader's CPU time for a step and the pause after it, less that of the idle leader."""
    idle_cores: float
    """What the leader uses without mounts."""
    duration_s: float
    """The median time of a step. A mount returns its lease only if the pause is long enough."""

    @property
    def agents_per_core(self) -> float:
        """The number of agents with which the leader would use one whole core."""
        return (1 - self.idle_cores) * PERIOD_S * 1000 / self.leader_ms


class _Cluster(Holdfast):
    gc_grace_s = PERIOD_S
    """With the default, a step's garbage would be collected only after the measurement."""


def _commit(mount: Path, step: int) -> None:
    repository = mount / "repository"
    for number in Random(step).sample(range(FILES), FILES_PER_COMMIT):
        path = repository / path_of(number)
        path.write_text(f"{path.read_text()}\nstep {step}")
    changes = subprocess.check_output(
        ("git", "status", "--short"),
        cwd=repository,
        env=os.environ | GIT_ENVIRONMENT,
        timeout=TIMEOUT_S,
    )
    if len(changes.splitlines()) != FILES_PER_COMMIT:
        raise RuntimeError(f"git status in {repository} printed {changes[:1000]!r}")
    seconds_of("git", "commit", "-qam", f"Step {step}", directory=repository)


def _use_database(mount: Path, step: int) -> None:
    with closing(sqlite3.connect(mount / "state.db", isolation_level=None)) as database:
        mode = database.execute("PRAGMA journal_mode=WAL").fetchall()
        database.execute("INSERT INTO turns VALUES (?, ?)", (step, "text " * 40))
        counts = [database.execute("SELECT count(*) FROM turns").fetchall() for _ in range(SELECTS)]
    if mode != [("wal",)] or counts != [[(step + 1,)]] * SELECTS:
        raise RuntimeError(f"the database in {mount} has the mode {mode} and the counts {counts}")


LOADS: dict[str, Step] = {"commit": _commit, "sqlite": _use_database}


def _fill_base(store: Holdfast) -> None:
    make_repository(source := store.folder / "source")
    with store.mounted("--write-back") as mount:
        clone(source, mount / "repository")
        with closing(sqlite3.connect(mount / "state.db")) as database:
            database.executescript("PRAGMA journal_mode=WAL; CREATE TABLE turns (step, text)")
    with store.mounted("--write-back") as mount:
        # The index gets the files' committed times, or each agent would first read all files.
        seconds_of("git", "status", "--short", directory=mount / "repository")


def _sleep_until(moment_s: float) -> None:
    time.sleep(max(0, moment_s - time.monotonic()))


def _idle_cores(leader: int) -> float:
    time.sleep(_SETTLE_S)
    used_s = cpu_seconds(leader)
    time.sleep(_IDLE_S)
    return (cpu_seconds(leader) - used_s) / _IDLE_S


def _run_agents(leader: int, mounts: Sequence[Path], step: Step, steps: int) -> tuple[float, float]:
    """Returns the leader's cores in the steady state, and the median seconds of a step.

    The agents' steps are spread evenly over the period. The measurement covers whole periods, so
    it has as many pauses as steps, with all that the mounts and the leader do in them.
    """
    for mount in mounts:
        step(mount, 0)  # The first step reads the whole tree into the mount's cache.
    began_s = time.monotonic()

    def work(agent: int) -> list[float]:
        durations_s = []
        for turn in range(_WARM_UP_STEPS + steps):
            _sleep_until(due_s := began_s + (turn + agent / len(mounts)) * PERIOD_S)
            step(mounts[agent], turn + 1)
            durations_s.append(time.monotonic() - due_s)
        return durations_s[_WARM_UP_STEPS:]

    with ThreadPoolExecutor(len(mounts)) as agents:
        results = agents.map(work, range(len(mounts)))
        _sleep_until(began_s + _WARM_UP_STEPS * PERIOD_S)
        used_s = cpu_seconds(leader)
        _sleep_until(began_s + (_WARM_UP_STEPS + steps) * PERIOD_S)
        used_s = cpu_seconds(leader) - used_s
        duration_s = median(seconds for result in results for seconds in result)
    if duration_s > PERIOD_S / 3:
        raise RuntimeError(f"a step took {duration_s:.1f} s, which leaves too short a pause")
    return used_s / (steps * PERIOD_S), duration_s


def measure_costs(loads: Sequence[str], agents: int, steps: int) -> dict[str, Cost]:
    """Gives each agent a write-back mount of its own clone, and runs one load after the other."""
    with _Cluster() as store:
        store.serve_files()
        leader = store.pids()["meta-1"]
        _fill_base(store)
        with store.connect() as cluster:
            clones = [cluster.volume(BUCKET).clone(f"agent-{it}").name for it in range(agents)]
        idle = _idle_cores(leader)
        with ExitStack() as stack:
            mounts = []
            for name in clones:
                store.mounted_volume = name
                mounts.append(stack.enter_context(store.mounted("--write-back")))
            busy = {load: _run_agents(leader, mounts, LOADS[load], steps) for load in loads}
    if any(cores <= idle for cores, _ in busy.values()):
        raise RuntimeError("the steps cost less than the idle leader varies: use more agents")
    return {
        load: Cost((cores - idle) * PERIOD_S * 1000 / agents, idle, duration_s)
        for load, (cores, duration_s) in busy.items()
    }


def main() -> None:
    """Prints the cost of each load."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=LOADS, default=list(LOADS))
    parser.add_argument("--agents", type=int, default=AGENTS)
    parser.add_argument("--steps", type=int, default=STEPS, help="measured steps of each agent")
    arguments = parser.parse_args()
    if min(arguments.agents, arguments.steps) < 1:
        parser.error("--agents and --steps must be at least 1")
    enter_private_namespaces()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # to remove the temporary files
    costs = measure_costs(arguments.only, arguments.agents, arguments.steps)
    print(json.dumps({load: asdict(cost) for load, cost in costs.items()}, indent=2))


if __name__ == "__main__":
    main()
