"""Starts, calls and kills the process that runs a worker's functions."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from time import monotonic
from typing import Any

import structlog

from holdfast import Cluster, ConfigInvalid, Event, Timeouts, Tls, connect
from holdfast._functions.declaration import FunctionSpec
from holdfast.worker.channel import Channel
from holdfast_kvstore.runtime.backoff import Backoff

LOAD_S_MAX = 600
"""The time that importing the file may take, which may include loading a model."""
_LOAD_ATTEMPTS = 3
_LOAD_BACKOFF = Backoff(0.5, 60)
_POLL_S = 0.5
_LOG = structlog.get_logger("worker")


class NotLoadedError(Exception):
    """A function was not called, because its file cannot be loaded. The event is not at fault."""


@dataclass(frozen=True, slots=True)
class Connection:
    """How a worker and its functions reach the cluster."""

    address: str
    tenant: str
    key: str = field(repr=False)
    ca_file: str = ""
    deadline_s: float = 5.0
    role: str | None = None
    token_file: str | None = None

    def open(self) -> Cluster:
        return connect(
            self.address,
            tenant=self.tenant,
            key=None if self.role else self.key,
            role=self.role,
            token_file=self.token_file,
            tls=Tls(Path(self.ca_file)) if self.ca_file else None,
            timeouts=Timeouts(metadata_s=self.deadline_s),
            protocol="function",
        )


class FunctionProcess:
    """A child process with the file loaded. It has a process group of its own, so that killing it
    also ends the programs that a call has started."""

    def __init__(self, path: Path, connection: Connection, stopping: threading.Event) -> None:
        self._path, self._connection, self._stopping = path, connection, stopping
        self._running: tuple[subprocess.Popen[bytes], Channel, int] | None = None
        self._failed_loads = 0
        self._takes_batches: dict[str, bool] = {}
        """Whether each function took batches at the first load. A reload must not change that."""
        self.specs: dict[str, FunctionSpec] = {}

    def start(self) -> None:
        """Loads the file in a new process, unless one runs. Raises ConfigInvalid."""
        if self._running is not None and self._running[0].poll() is None:
            return
        self.kill()
        try:
            self._spawn()
        except OSError as error:
            raise ConfigInvalid(f"cannot start a process for {self._path}: {error}") from None
        start = {"path": os.fsencode(self._path), "connection": asdict(self._connection)}
        response = self._ask(start, LOAD_S_MAX, self._stopping)
        if "specs" not in response:
            self.kill()
            raise ConfigInvalid(f"cannot load {self._path}: {response['error']}")
        self.specs = {spec["name"]: FunctionSpec(**spec) for spec in response["specs"]}

    def load(self, name: str) -> bool:
        """Ensures that a process has loaded the function. Returns False after several failures.

        The pause after a failure keeps growing, also across calls, until an attempt succeeds.
        """
        for _ in range(_LOAD_ATTEMPTS):
            try:
                self.start()
                if name not in self.specs:
                    self.kill()
                    raise ConfigInvalid(f"{self._path} no longer declares the function")
                takes_batches = bool(self.specs[name].batch_size)
                if self._takes_batches.setdefault(name, takes_batches) != takes_batches:
                    self.kill()
                    raise ConfigInvalid("batch_size was added or removed: restart the worker")
            except ConfigInvalid as error:
                if self._stopping.is_set():
                    return False
                pause_s = _LOAD_BACKOFF.pause_s(self._failed_loads)
                self._failed_loads += 1
                _LOG.error(
                    "failed to load a function, and will try again",
                    function=name,
                    pause_s=pause_s,
                    error=error.message,
                )
                if self._stopping.wait(pause_s):
                    return False
            else:
                self._failed_loads = 0
                return True
        return False

    def call(self, spec: FunctionSpec, records: Sequence[Event], attempt: int) -> str:
        """Calls a function, and returns its error message or "". Raises NotLoadedError."""
        if not self.load(spec.name):
            raise NotLoadedError
        message = {"name": spec.name, "records": [*map(asdict, records)], "attempt": attempt}
        return str(self._ask(message, spec.timeout_s)["error"])

    def _spawn(self) -> None:
        with contextlib.ExitStack() as on_failure:
            ours, theirs = map(on_failure.enter_context, socket.socketpair())
            watched, lifeline = os.pipe()
            on_failure.callback(os.close, lifeline)
            with theirs, os.fdopen(watched, "rb"):
                descriptors = (theirs.fileno(), watched)
                process = subprocess.Popen(
                    [sys.executable, "-Pu", "-m", "holdfast.worker.child", *map(str, descriptors)],
                    stdin=subprocess.DEVNULL,
                    pass_fds=descriptors,
                    start_new_session=True,
                )
            on_failure.pop_all()
        self._running = (process, Channel(ours), lifeline)

    def _ask(
        self, message: dict[str, Any], wait_s: float, cancelled: threading.Event | None = None
    ) -> dict[str, Any]:
        assert self._running is not None, "the process was started"
        process, channel, _ = self._running
        deadline_s = monotonic() + wait_s
        try:
            channel.send(message, wait_s)
            while (left_s := deadline_s - monotonic()) > 0:
                with contextlib.suppress(TimeoutError):
                    return channel.receive(min(left_s, _POLL_S))
                if cancelled is not None and cancelled.is_set():
                    self.kill()
                    return {"error": "the worker is stopping"}
        except TimeoutError:
            pass
        except OSError:
            self.kill()
            code = process.returncode
            how = f"status {code}" if code >= 0 else f"signal {-code} ({signal.strsignal(-code)})"
            return {"error": f"its process ended with {how}"}
        self.kill()
        return {"error": f"it was killed at the time limit of {wait_s:g} s"}

    def kill(self) -> None:
        """Ends the process group, and returns once the process is gone."""
        if self._running is None:
            return
        (process, channel, lifeline), self._running = self._running, None
        # The group's id cannot have been reused, because the child's watchdog process stays in the
        # group until the pipe `lifeline` is closed below.
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        channel.close()
        os.close(lifeline)
