"""One daemon of a local cluster."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from functools import partial
from pathlib import Path

from holdfast.errors import FailedPrecondition, Unavailable
from holdfast.local_cluster import child
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.runtime.forking.client import fork
from holdfast_kvstore.runtime.forking.process import ForkedProcess

LOG_TAIL_LINES = 12
STOP_DEADLINE_S = 10.0


class DaemonProcess:
    """A daemon in a process of its own, which exits when this process does.

    Tests and demos can kill, pause and restart it.

    Args:
        name: The daemon's name in messages.
        module: "holdfast_datanode", "holdfast_metanode" or the package of a gateway.
        config_path: Its configuration file.
        log_path: The file to which its output is appended.
    """

    def __init__(self, name: str, module: str, config_path: Path, log_path: Path) -> None:
        self.name = name
        self.config_path = config_path
        self.log_path = log_path
        self._module = module
        self._process: ForkedProcess | subprocess.Popen[bytes] | None = None
        self._lifeline = -1
        self._began = False

    @property
    def pid(self) -> int:
        """The process id. Raises FailedPrecondition before the first start."""
        if self._process is None:
            raise FailedPrecondition(f"{self.name} was not started yet")
        return self._process.pid

    @property
    def running(self) -> bool:
        """Whether the process exists, even if it is paused."""
        return self._process is not None and self._process.poll() is None

    @property
    def exit_code(self) -> int | None:
        """The exit code: None while the process runs, and negative if a signal ended it."""
        return None if self._process is None else self._process.poll()

    def start(self) -> None:
        """Starts the daemon without waiting for it. Raises FailedPrecondition if it is running."""
        if self._began or not self.running:
            self.load()
        self._began = True
        # Waiting callers will notice that it has exited.
        with contextlib.suppress(BrokenPipeError):
            os.write(self._lifeline, b"\n")

    def load(self) -> None:
        """Creates the process, which imports its code and then waits for `start`.

        Raises FailedPrecondition if it is running.
        """
        if self.running:
            raise FailedPrecondition(f"{self.name} is already running as process {self.pid}")
        self._began = False
        self._close_lifeline()
        theirs, self._lifeline = os.pipe()
        try:
            with self.log_path.open("ab") as log:
                self._process = self._spawn(theirs, log.fileno())
        finally:
            os.close(theirs)

    def _spawn(self, lifeline: int, log: int) -> ForkedProcess | subprocess.Popen[bytes]:
        """Forks the daemon in its own session, so that Ctrl-C reaches only this process."""
        modules = [child.__name__, f"{self._module}.daemon"]
        if self._module.startswith("holdfast_gateways."):
            modules += [f"{self._module}.command", "holdfast_gateways.runtime.workers"]
        try:
            return fork(
                self.name,
                partial(child.run, self._module, ["--config", str(self.config_path)]),
                [lifeline],
                modules=modules,
                output=(log, log),
                # OpenBLAS would start a spinning thread per core, and daemons never use it.
                environment={**os.environ, "OPENBLAS_NUM_THREADS": "1"},
            )
        except OSError as error:
            raise Unavailable(
                f"cannot start {self.name}: {error}; check the free memory and the limit on "
                "processes, and try again"
            ) from error

    def check_running(self) -> None:
        """Raises Unavailable with the end of the log if the process has exited."""
        if not self.running:
            raise Unavailable(
                f"{self.name} exited with status {self.exit_code}; its log {self.log_path} "
                f"says:\n{self.log_tail()}"
            )

    def log_tail(self) -> str:
        """Returns the last lines of the log."""
        if not self.log_path.exists():
            return "(nothing)"
        lines = self.log_path.read_text(errors="replace").splitlines()
        return "\n".join(lines[-LOG_TAIL_LINES:]) or "(nothing)"

    def kill(self) -> None:
        """Sends SIGKILL and waits until the process has exited."""
        self._signal(signal.SIGKILL)
        if self._process is not None:
            self._process.wait(STOP_DEADLINE_S)
        self._close_lifeline()

    def pause(self) -> None:
        """Sends SIGSTOP and waits until the process has stopped. Its connections stay open."""
        self._signal(signal.SIGSTOP)
        wait_for(f"pause of {self.name}", self._is_paused, STOP_DEADLINE_S)

    def resume(self) -> None:
        """Sends SIGCONT after `pause`."""
        self._signal(signal.SIGCONT)

    def ask_to_stop(self) -> None:
        """Sends SIGTERM without waiting."""
        self._signal(signal.SIGTERM)
        self._signal(signal.SIGCONT)

    def stop(self, deadline_s: float = STOP_DEADLINE_S) -> None:
        """Sends SIGTERM, and then SIGKILL if the process has not exited after `deadline_s`."""
        if self._process is None:
            return
        self.ask_to_stop()
        try:
            self._process.wait(deadline_s)
        except subprocess.TimeoutExpired:
            self._signal(signal.SIGKILL)
            self._process.wait(STOP_DEADLINE_S)
        self._close_lifeline()

    def restart(self) -> None:
        """Stops the daemon if it is running, and starts it with the same configuration."""
        if self.running:
            self.stop()
        self.start()

    def let_go(self) -> None:
        """In a forked child, closes the inherited pipe, so the daemon exits with the parent."""
        self._close_lifeline()
        self._process = None

    def _signal(self, number: signal.Signals) -> None:
        if self._process is not None and self._process.poll() is None:
            # A daemon stops its workers itself on SIGTERM. Other signals go to its process group.
            with contextlib.suppress(ProcessLookupError):
                (os.kill if number == signal.SIGTERM else os.killpg)(self._process.pid, number)

    def _is_paused(self) -> bool:
        states = set()
        for thread in Path(f"/proc/{self.pid}/task").iterdir():
            # These errors mean that the thread has exited.
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                states.add((thread / "stat").read_bytes().rpartition(b")")[2].split()[0])
        # A thread in uninterruptible sleep (D) counts as paused, because it stops as soon as it
        # wakes. Waiting for that could take forever, as when it waits for its own paused mount.
        return states != {b"D"} and states <= {b"T", b"t", b"D"}

    def _close_lifeline(self) -> None:
        if self._lifeline >= 0:
            os.close(self._lifeline)
            self._lifeline = -1

    def __repr__(self) -> str:
        state = f"process {self.pid}" if self.running else "not running"
        return f"<DaemonProcess {self.name}: {state}>"
