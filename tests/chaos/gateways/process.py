"""What S3 gateways and mounts share: a process of the CLI, and a record of the failed calls."""

from __future__ import annotations

import sys
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from holdfast.local_cluster.waiting import wait_for
from tests.chaos.cluster import START_DEADLINE_S
from tests.support.processes import ExecutedDaemon

VOLUME = "shared"
ROOT = "root"
"""The directory of the volume that holds all files."""
_STARTS_MAX = 3


class CallFailed(Exception):  # noqa: N818
    """A call has failed, and may or may not take effect. Its gateway has recorded the error."""


class NotSent(CallFailed):
    """A call has failed before it could have any effect."""


class Failure(NamedTuple):
    start_s: float
    end_s: float
    call: str
    error: str
    """The name of an errno, or an HTTP status and S3's code."""


class Gateway(ExecutedDaemon, ABC):
    """A command of `holdfast` on the clients' host. Start it from the main thread."""

    def __init__(
        self, name: str, folder: Path, arguments: Sequence[str], clock: Callable[[], float]
    ) -> None:
        super().__init__(name, "holdfast_cli", folder, folder / f"{name}.log")
        self.clock = clock
        self.outcomes: Counter[str] = Counter()
        self.failures: list[Failure] = []
        self.is_up = False
        self._arguments = arguments

    def command(self, lifeline: int) -> Sequence[str]:
        """The kernel kills the process when the thread that started it ends."""
        cli = (sys.executable, "-m", "holdfast_cli", *self._arguments)
        return ("setpriv", "--pdeathsig", "KILL", *cli)

    @abstractmethod
    def is_serving(self) -> bool: ...

    def wait_until_up(self) -> None:
        """Starts it again if it exits, because an earlier fault may still keep the cluster away."""
        for attempt in range(_STARTS_MAX):
            if attempt:
                self.start()
            what = f"the start of {self.name}"
            wait_for(what, lambda: not self.running or self.is_serving(), START_DEADLINE_S)
            if self.running:
                break
        self.check_running()
        self.is_up = True
