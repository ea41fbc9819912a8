"""One run: workloads beside a seeded schedule of faults, then healing and the checks."""

from __future__ import annotations

import threading
import traceback
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from random import Random

import holdfast
from tests.chaos.checker import check_history, check_progress
from tests.chaos.faults import FAULTS
from tests.chaos.final_calls import make_final_calls
from tests.chaos.gateways.mount import CALL_DEADLINE_S
from tests.chaos.history import Violation
from tests.chaos.workloads import WORKLOADS
from tests.chaos.workloads.interface import Workload
from tests.chaos.world import REPAIR_QUIET_S, World

_WARM_UP_S = 3.0
_OVERTIME_S = 120.0
"""How much longer the faults may go on, because a slow machine has made too few calls."""
_STOP_DEADLINE_S = CALL_DEADLINE_S + 30


@dataclass
class Outcome:
    faults: Counter[str] = field(default_factory=Counter)
    other_calls: Counter[str] = field(default_factory=Counter)
    violations: list[Violation] = field(default_factory=list)


def schedule(seed: int, faults: Sequence[str]) -> Iterator[tuple[str, Random]]:
    """Yields faults in shuffled rounds, so that each occurs once before any occurs again.

    Each has a generator of its own, so its choices do not depend on the timing of the others.
    """
    random = Random(seed)
    while True:
        for name in random.sample(faults, len(faults)):
            yield name, Random(random.getrandbits(64))


def run(world: World, seed: int, seconds: float, faults: Sequence[str]) -> Outcome:
    outcome = Outcome()
    workloads = [workload(world) for workload in WORKLOADS]
    traffic = _Traffic(world, workloads, seed, outcome.violations)
    healed_s = None
    try:
        try:
            _inject(world, schedule(seed, faults), seconds, outcome.faults, workloads)
        finally:
            traffic.stop()
            outcome.violations += _shortfalls(world, workloads)
        world.note("wait for the cluster to heal")
        world.heal(REPAIR_QUIET_S)
        healed_s = world.now()
        world.note("check the workloads' own models")
        for workload in workloads:
            outcome.violations += workload.check()
        world.note("read, delete and put every key")
        make_final_calls(world)
        for workload in workloads:
            outcome.violations += workload.check_last()
        world.heal()
    except (holdfast.HoldfastError, TimeoutError) as error:
        outcome.violations.append(Violation("not_healed", f"{type(error).__name__}: {error}"))
    for workload in workloads:
        outcome.other_calls += workload.outcomes()
    world.note("check the history")
    outcome.violations += world.violations
    outcome.violations += check_history(
        world.history, world.all_spaces, world.disk_losses, healed_s
    )
    return outcome


def _shortfalls(world: World, workloads: Sequence[Workload]) -> list[Violation]:
    return check_progress(world.history, world.spaces) + [
        Violation("no_progress", message, subject)
        for workload in workloads
        for subject, message in workload.shortfalls()
    ]


def _inject(
    world: World,
    faults: Iterator[tuple[str, Random]],
    seconds: float,
    counts: Counter[str],
    workloads: Sequence[Workload],
) -> None:
    world.hold(_WARM_UP_S)
    while world.now() < seconds + (_OVERTIME_S if _shortfalls(world, workloads) else 0):
        name, random = next(faults)
        heals, gap_s = random.random() < 0.5, random.uniform(0.5, 2)
        counts[name] += 1
        world.note(f"fault: {name}")
        with world.interval(name):
            FAULTS[name](world, random)
        if heals:
            world.heal()
        world.hold(gap_s)


class _Traffic:
    """The threads of the workloads. One that raises or hangs adds to `violations`."""

    def __init__(
        self, world: World, workloads: Sequence[Workload], seed: int, violations: list[Violation]
    ) -> None:
        self._world = world
        self._violations = violations
        self._stopping = threading.Event()
        self._threads = []
        for workload in workloads:
            for number in range(workload.threads):
                name = f"{type(workload).__name__}-{number}"
                arguments = (workload, Random(f"{seed}/{name}"))
                thread = threading.Thread(target=self._work, name=name, args=arguments, daemon=True)
                thread.start()
                self._threads.append(thread)

    def stop(self) -> None:
        self._stopping.set()
        end_s = self._world.now() + _STOP_DEADLINE_S
        for thread in self._threads:
            thread.join(max(0, end_s - self._world.now()))
            if thread.is_alive():
                message = f"a call of the workload {thread.name} never returned"
                self._violations.append(Violation("deadline", message))

    def _work(self, workload: Workload, random: Random) -> None:
        try:
            while not self._stopping.wait(workload.pause_s):
                if self._world.traffic_allowed.is_set():
                    workload.step(random)
        except Exception:
            self._violations.append(Violation("workload_failed", traceback.format_exc()))
