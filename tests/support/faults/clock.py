"""Shifts the time of day of one child process at a time. The machine's clock is never changed."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import numpy as np

_SOURCE = Path(__file__).with_name("shifted_clock.c")
_PROCESS, _SHIFT_S, _WAS_READ = range(3)
"""The fields of `struct control`."""


class ShiftedClock:
    """Controls the processes that are started with `environment`.

    It replaces a function of the C library, because data nodes read the time in native code.
    """

    def __init__(self, folder: Path) -> None:
        control, library = folder / "clock", folder / "shifted_clock.so"
        self._control = np.memmap(control, np.int64, "w+", shape=3)
        options = ["-shared", "-fPIC", "-O2", f"-DCONTROL_PATH={json.dumps(str(control))}"]
        subprocess.run(
            ["cc", "-std=gnu23", *options, "-o", library, _SOURCE, "-ldl"], check=True, timeout=120
        )
        self.environment = {"LD_PRELOAD": f"{library} {os.environ.get('LD_PRELOAD', '')}".strip()}
        self.launcher = ("env", f"LD_PRELOAD={self.environment['LD_PRELOAD']}")

    @contextmanager
    def shifted(self, pid: int, shift_s: int) -> Iterator[None]:
        self._control[_SHIFT_S], self._control[_WAS_READ] = shift_s, 0
        self._control[_PROCESS] = pid
        try:
            yield
        finally:
            self._control[_PROCESS] = 0

    def was_read(self) -> bool:
        """Whether the process has seen the latest shift."""
        return bool(self._control[_WAS_READ])
