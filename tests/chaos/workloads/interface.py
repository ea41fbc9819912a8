"""The interface of a workload."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from random import Random

from tests.chaos.history import Violation
from tests.chaos.world import World


class Workload(ABC):
    """Traffic that runs beside the faults."""

    threads = 1
    pause_s = 0.04
    """Between two steps of one thread; it leaves processor time to the daemons."""

    def __init__(self, world: World) -> None:
        self.world = world

    @abstractmethod
    def step(self, random: Random) -> None:
        """Makes a few calls, each with a deadline."""

    def shortfalls(self) -> list[tuple[str, str]]:
        """Returns what has been tested too little so far, and why. `step` may run meanwhile."""
        return []

    def check(self) -> list[Violation]:
        """Checks a model of the workload's own once the cluster has healed.

        Calls through `world.clients` need no such check: the run checks their history.
        """
        return []

    def check_last(self) -> list[Violation]:
        """Runs after the last call through `world.clients`, so it may delete their spaces."""
        return []

    def outcomes(self) -> Counter[str]:
        """Counts the calls that did not go through `world.clients`, by kind and outcome."""
        return Counter()
