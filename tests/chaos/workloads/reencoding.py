"""Changes the redundancy of a volume and a topic that other workloads use and check."""

from __future__ import annotations

from collections import Counter
from random import Random

import holdfast
from tests.chaos.history import Violation
from tests.chaos.workloads.interface import Workload
from tests.chaos.world import World

_VOLUME, _TOPIC = "mirrored", "stream"
_CHANGES = ((5, "ec:2+2"), (25, "ec:3+2"), (50, "ec:2+3"), (110, "ec:3+3"))
"""From which second on to ask for which redundancy. Each tolerates two failures or more. None
recurs, because a change back waits for minutes if the earlier copies were just collected."""
_FINISH_DEADLINE_S = 90.0
_TOLERATED = (holdfast.FailedPrecondition, holdfast.OutcomeUnknown)


class Reencoding(Workload):
    pause_s = 0.5

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._cluster = world.connect("tcp")
        self._began_s = world.now()
        self._acknowledged = {"volume": "", "topic": ""}
        self._outcomes: Counter[str] = Counter()

    def step(self, random: Random) -> None:
        due = [text for second, text in _CHANGES if self._began_s + second <= self.world.now()]
        for kind, redundancy in self._acknowledged.items():
            if due and redundancy != due[-1]:
                try:
                    self._change(kind, due[-1])
                except holdfast.HoldfastError as error:
                    if not (error.retryable or isinstance(error, _TOLERATED)):
                        raise
                    self._outcomes[f"re-encode {kind} {type(error).__name__}"] += 1

    def _change(self, kind: str, redundancy: str) -> None:
        if kind == "volume":
            self._cluster.volume(_VOLUME).update(redundancy=redundancy)
        else:
            self._cluster.streams.configure(_TOPIC, redundancy=redundancy)
        self._acknowledged[kind] = redundancy
        self._outcomes[f"re-encode {kind} ok"] += 1

    def outcomes(self) -> Counter[str]:
        return self._outcomes

    def check(self) -> list[Violation]:
        """Every change finishes, also those of clones. The later checks then read the data."""
        for kind, redundancy in self._acknowledged.items():
            if not redundancy:  # The run was too short, or had no quiet moment.
                self._change(kind, _CHANGES[0][1])
        self.world.note("wait for the changes of redundancy")
        end_s = self.world.now() + _FINISH_DEADLINE_S
        while running := self._running():
            if self.world.now() > end_s:
                message = f"unfinished {_FINISH_DEADLINE_S:g} s after healing: {running}"
                return [Violation("reencoding_stalled", message)]
            self.world.hold(0.5)
        return []

    def _running(self) -> dict[str, holdfast.Reencoding]:
        infos = (*self._cluster.describe_volumes(), *self._cluster.streams.describe_all())
        return {info.name: info.reencoding for info in infos if info.reencoding is not None}
