"""Runs the background jobs of every daemon, which `holdfast status --jobs` lists.

A job has a name, and works in bounded steps. A step returns the seconds until the next one, or None
for the job's usual pause. The daemon's `Jobs` runs the steps, and records how they have ended:

    jobs = Jobs()
    jobs.every("sweep", sweep, 60)            # on a thread of its own
    await jobs.repeat("renew", renew, 1.0)    # on the event loop
    jobs.start(Scrubber())                    # a `Job`, which can be woken and report counters
"""

from __future__ import annotations

import asyncio
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from enum import StrEnum

import structlog

from holdfast_kvstore.errors import HoldfastError
from holdfast_kvstore.runtime.backoff import Backoff
from holdfast_native import NativeError
from holdfast_proto.jobs_pb2 import JobReport

_LOG = structlog.get_logger("jobs")
_BACKOFF = Backoff(0.2, 30.0)
_ERROR_BYTES_MAX = 200
"""The size limit of an error's text in a heartbeat's job report. The log has the whole text."""


class FatalJobError(Exception):
    """An error that the daemon must act on. `Jobs.repeat` raises it instead of retrying."""


_ENDS_JOB = (FatalJobError, asyncio.CancelledError, GeneratorExit, KeyboardInterrupt, SystemExit)


class JobState(StrEnum):
    """What a job does now."""

    WORKING = "working"
    WAITING = "waiting"
    PAUSED = "paused"
    FAILING = "failing"
    """Its last step raised an error, and will be tried again."""
    STOPPED = "stopped"
    STANDBY = "standby"
    """The job may not run at present, such as a leader's job on a follower."""


@dataclass(slots=True)
class JobStatus:
    """The status of one job. Only the job changes it, and any thread may read it."""

    name: str
    state: JobState = JobState.STOPPED
    steps: int = 0
    errors: int = 0
    last_error: str = ""
    figures: dict[str, int] = field(default_factory=dict)
    """The job's own progress counters."""
    last_run_at_ms: int = 0
    last_error_at_ms: int = 0
    failures: int = 0
    """The consecutive steps that have failed."""
    has_crashed: bool = False
    """Whether the last step has raised an error that nothing expected."""

    def end_step(self, error: BaseException | None = None) -> None:
        """Records that a step has returned, or has raised `error`."""
        self.last_run_at_ms = time.time_ns() // 1_000_000
        self.has_crashed = error is not None and is_unexpected(error)
        if error is None:
            self.steps, self.failures, self.state = self.steps + 1, 0, JobState.WAITING
        else:
            self.note_error(error)
            self.failures, self.state = self.failures + 1, JobState.FAILING

    def note_error(self, error: BaseException) -> None:
        """Records an error. It is logged unless the previous step failed with the same error."""
        text = f"{type(error).__name__}: {error}"
        if not self.failures or text != self.last_error:
            if is_unexpected(error):
                _LOG.error("job failed", job=self.name, error=text, exc_info=error)
            elif isinstance(error, HoldfastError) and error.retryable:
                _LOG.info("job failed", job=self.name, error=text)
            else:
                _LOG.warning("job failed", job=self.name, error=text)
        self.errors, self.last_error = self.errors + 1, text
        self.last_error_at_ms = time.time_ns() // 1_000_000


def is_unexpected(error: BaseException) -> bool:
    """Returns whether an error points to a bug, and not to the cluster, a disk or the network."""
    return not isinstance(error, HoldfastError | NativeError | OSError)


class Job(ABC):
    """A job for a thread, which calls `work` and `wait`. Any thread may call the other methods."""

    name: str
    retry_s: float | None = None
    """A fixed pause after an error, or None for exponential backoff."""

    def __init__(self) -> None:
        self.is_stopping = False
        """A long step ends early once this is set."""
        self._woken = threading.Event()

    @abstractmethod
    def work(self) -> float | None:
        """Does one step. Returns the seconds until the next one, or None to wait for `wake`.

        After any exception, the step is tried again with growing pauses.
        """

    def finish(self) -> None:  # noqa: B027
        """Runs on the job's thread after the last step."""

    def status(self) -> dict[str, int]:
        """Returns the job's progress counters by name."""
        return {}

    def wait(self, timeout_s: float | None) -> None:
        """Returns after `timeout_s` (None: never), or as soon as `wake` was called."""
        self._woken.wait(timeout_s)
        self._woken.clear()

    def wake(self) -> None:
        """Signals that there may be work. A call between two steps is not lost."""
        self._woken.set()


class _Periodic(Job):
    def __init__(self, name: str, step: Callable[[], float | None], interval_s: float) -> None:
        super().__init__()
        self.name, self._step, self._interval_s = name, step, interval_s

    def work(self) -> float:
        pause_s = self._step()
        return self._interval_s if pause_s is None else pause_s


class JobThread:
    """Runs the steps of a job until it is stopped. It can be paused between two steps."""

    def __init__(self, job: Job) -> None:
        self._job = job
        self._status = JobStatus(job.name)
        self._thread = threading.Thread(target=self._run, name=f"job-{job.name}", daemon=True)
        self._paused = threading.Event()

    def start(self) -> None:
        self._status.state = JobState.WAITING
        self._thread.start()

    def pause(self) -> None:
        """Lets the step in progress end, and begins no other until `resume`."""
        self._paused.set()

    def resume(self) -> None:
        self._paused.clear()
        self._job.wake()

    def stop(self, timeout_s: float) -> bool:
        """Lets the step in progress end. Returns whether it has ended in time."""
        self._job.is_stopping = True
        self._job.wake()
        if self._thread.is_alive():
            self._thread.join(timeout_s)
        return not self._thread.is_alive()

    def status(self) -> JobStatus:
        return replace(self._status, figures=self._job.status())

    def _run(self) -> None:
        status = self._status
        while not self._job.is_stopping:
            if self._paused.is_set():
                status.state = JobState.PAUSED
                self._job.wait(None)
                continue
            status.state = JobState.WORKING
            try:
                pause_s = self._job.work()
                status.end_step()
            except BaseException as error:  # A panic of native code is not an Exception.
                pause_s = self._job.retry_s or _BACKOFF.pause_s(status.failures)
                status.end_step(error)
            if pause_s != 0 and not self._job.is_stopping:
                self._job.wait(pause_s)
        self._job.finish()
        status.state = JobState.STOPPED


class Jobs:
    """The background jobs of one daemon."""

    def __init__(self) -> None:
        self.threads: list[JobThread] = []
        self._on_loop: dict[str, JobStatus] = {}

    def start(self, job: Job) -> JobThread:
        self.threads.append(thread := JobThread(job))
        thread.start()
        return thread

    def every(self, name: str, step: Callable[[], float | None], interval_s: float) -> JobThread:
        """Runs a function periodically on a thread of its own. The first step begins at once."""
        return self.start(_Periodic(name, step, interval_s))

    async def repeat(
        self,
        name: str,
        step: Callable[[], Awaitable[float | None]],
        interval_s: float,
        *,
        when: Callable[[], bool] = lambda: True,
        at_once: bool = False,
        retry_s: float | None = None,
    ) -> None:
        """Runs a job on the caller's event loop, until it is cancelled.

        A step that raises is tried again, with growing pauses unless the error is a HoldfastError.
        Only a FatalJobError is raised to the caller.

        Args:
            name: Unique within the daemon.
            step: Returns the seconds until the next step, or None for `interval_s`.
            interval_s: The usual pause.
            when: While it returns False, the job stands by.
            at_once: Begin without a pause.
            retry_s: The pause after an error, by default `interval_s`.
        """
        status = self._on_loop[name] = JobStatus(name, JobState.WAITING)
        pause_s: float | None = 0 if at_once else None
        try:
            while True:
                await asyncio.sleep(interval_s if pause_s is None else pause_s)
                try:
                    if when():
                        status.state = JobState.WORKING
                        pause_s = await step()
                        status.end_step()
                    else:
                        status.state, status.has_crashed, pause_s = JobState.STANDBY, False, None
                except HoldfastError as error:
                    status.end_step(error)
                    pause_s = retry_s
                except _ENDS_JOB:
                    raise
                except BaseException as error:  # A panic of native code is not an Exception.
                    pause_s = max(retry_s or interval_s, _BACKOFF.pause_s(status.failures))
                    status.end_step(error)
        finally:
            status.state = JobState.STOPPED

    def note_error(self, name: str, error: BaseException) -> None:
        """Records an error that a job on the loop handles itself."""
        self._on_loop[name].note_error(error)

    def stop(self, timeout_s: float) -> None:
        """Stops the threads together, and logs those whose step outlasts `timeout_s`."""
        end_s = time.monotonic() + timeout_s
        for thread in self.threads:
            thread.stop(0)
        for thread in self.threads:
            if not thread.stop(max(0.0, end_s - time.monotonic())):
                _LOG.warning("job did not stop in time", job=thread.status().name)

    def statuses(self) -> list[JobStatus]:
        return [thread.status() for thread in self.threads] + list(self._on_loop.values())

    def report(self) -> list[JobReport]:
        """Returns the statuses in the form in which the daemon sends them to the metadata
        leader."""
        return [
            JobReport(
                name=it.name,
                state=it.state,
                last_run_at_ms=it.last_run_at_ms,
                errors=it.errors,
                last_error=_shortened(it.last_error),
                last_error_at_ms=it.last_error_at_ms,
                has_crashed=it.has_crashed,
            )
            for it in [*(thread._status for thread in self.threads), *self._on_loop.values()]
        ]


def _shortened(error: str) -> str:
    return error.encode(errors="replace")[:_ERROR_BYTES_MAX].decode(errors="ignore")
