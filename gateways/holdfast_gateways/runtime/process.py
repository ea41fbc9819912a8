"""Prepares and measures a gateway's processes, above all those that run tenants' work."""

from __future__ import annotations

import mmap
import resource
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from holdfast_kvstore.runtime.forking.client import fork
from holdfast_kvstore.runtime.logs import configure_logging


class WorkerProcess:
    """A process for a tenant's work, which ends with the gateway. Raises OSError.

    Args:
        function: The function that the process calls with its copy of `descriptor`.
        descriptor: The process's end of a connection to the gateway.
        modules: The libraries that it shares with other workers, through the fork server.
    """

    def __init__(
        self, function: Callable[[int], None], descriptor: int, modules: Sequence[str]
    ) -> None:
        work = partial(_work, function)
        self.process = fork(
            "gateway-worker", work, [descriptor], modules=modules, ends_with_caller=True
        )
        self._inherited_bytes = private_memory_bytes(self.process.pid)

    def memory_bytes(self) -> int:
        """Returns the process's memory, without what it shares with the fork server."""
        return max(0, private_memory_bytes(self.process.pid) - self._inherited_bytes)


def _work(function: Callable[[int], None], descriptor: int) -> None:
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # A dump would hold keys and data.
    configure_logging()
    function(descriptor)


def private_memory_bytes(pid: int) -> int:
    """Returns a process's memory, without libraries and what it shares with data nodes."""
    try:
        _, resident, shared, *_ = Path(f"/proc/{pid}/statm").read_text().split()
    except (OSError, ValueError):
        return 0
    return (int(resident) - int(shared)) * mmap.PAGESIZE
