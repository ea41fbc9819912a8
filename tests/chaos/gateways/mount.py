"""A mount, and calls through it."""

from __future__ import annotations

import errno
import os
import subprocess
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path
from typing import Any

from tests.chaos.gateways import mount_calls
from tests.chaos.gateways.process import ROOT, VOLUME, CallFailed, Failure, Gateway, NotSent

CALL_DEADLINE_S = 150.0
"""Longer than the time after which the mount itself gives up on the cluster."""
SUBTREE = "subtree"
"""The directory that is mounted of any volume but the shared one."""
_WORKERS_MAX = 8


def why_no_mounts() -> str:
    """Returns why this machine cannot mount, or ""."""
    try:
        os.close(os.open("/dev/fuse", os.O_RDWR))
    except OSError as error:
        return f"cannot open /dev/fuse: {error.strerror}"
    return ""


class Mount(Gateway):
    """Make it only in a private mount namespace, so that even a killed run leaves no mount."""

    def __init__(
        self,
        name: str,
        folder: Path,
        options: Sequence[str],
        clock: Callable[[], float],
        volume: str = VOLUME,
    ) -> None:
        self.volume, self.is_write_back = volume, "--write-back" in options
        self.is_exposed = threading.Event()
        """Set while it probably has a lease that another client is about to need."""
        self._directory = folder / name
        self._directory.mkdir()
        source = volume if volume == VOLUME else f"{volume}/{SUBTREE}"
        command = ("mount", f"holdfast://{source}", str(self._directory), "--foreground")
        super().__init__(name, folder, (*command, *options), clock)
        self._workers = ProcessPoolExecutor(
            _WORKERS_MAX, get_context("spawn"), mount_calls.start_worker
        )

    def is_serving(self) -> bool:
        # The kernel may answer `stat` from its cache although the mount is dead, but not `statfs`.
        try:
            os.statvfs(self._directory / ROOT)
        except OSError:
            return False
        return True

    def close(self) -> None:
        self.kill()  # Calls that are still waiting now fail.
        unmount = ("umount", "--lazy", "--no-canonicalize", self._directory)
        subprocess.run(unmount, capture_output=True, timeout=CALL_DEADLINE_S)
        self._workers.shutdown(cancel_futures=True)

    def call(self, function: Callable[..., Any], path: str, *arguments: object) -> Any:
        """Runs a function of `mount_calls`. Raises CallFailed from its OSError."""
        if not self.is_up:
            raise NotSent
        start_s, root = self.clock(), str(self._directory / ROOT)
        future = self._workers.submit(mount_calls.run, root, function, path, *arguments)
        try:
            result = future.result(CALL_DEADLINE_S)
        except OSError as error:
            name = errno.errorcode[error.errno] if future.done() else "no response"
            self.outcomes[f"mount {function.__name__} {name}"] += 1
            self.failures.append(
                Failure(start_s, self.clock(), f"{function.__name__} {path}", name)
            )
            raise CallFailed from error
        self.outcomes[f"mount {function.__name__} ok"] += 1
        return result

    def get(self, path: str) -> tuple[bytes | None, str]:
        """Returns the content, and no ETag."""
        return self.call(mount_calls.read, path), ""
