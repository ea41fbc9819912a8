"""The base of all users: a common start with the other generators, the steps, and the samples."""

from __future__ import annotations

import os
import time
from abc import abstractmethod
from pathlib import Path

import gevent
import numpy as np
from locust import User

from bench.load.job import JOB_FORM, JOB_VARIABLE, Outcome, Step

FOLDER = Path(os.environ[JOB_VARIABLE])
JOB = JOB_FORM.validate_json((FOLDER / "job.json").read_bytes())
_START_S_MAX = 120.0
_samples: list[tuple[float, float, int, int]] = []
_running: set[TenantUser] = set()


class TenantUser(User):
    """Calls `run_step` again and again while a step lasts, and ends locust after the last."""

    abstract = True

    def prepare(self) -> None:
        """Connects, before the clock starts."""

    @abstractmethod
    def run_step(self, step: Step) -> None:
        """Makes some requests."""

    def end_step(self, step: Step) -> None:
        """Finishes the requests that are in flight."""

    def record(self, name: str, began_s: float, nbytes: int, outcome: Outcome) -> None:
        """Counts a request that has just ended, for locust's report and for the figures."""
        now_s = time.monotonic()
        nbytes = nbytes if outcome is Outcome.SERVED else 0
        _samples.append((now_s - self._begin_s, now_s - began_s, nbytes, outcome))
        self.environment.events.request.fire(
            request_type=type(self).__name__,
            name=name if outcome is not Outcome.BUSY else f"{name} (busy)",
            response_time=(now_s - began_s) * 1000,
            response_length=nbytes,
            exception=RuntimeError("failed or late") if outcome is Outcome.FAILED else None,
        )

    def _run_job(self) -> None:
        _running.add(self)
        self.prepare()
        end_s = self._begin_s = self._wait_for_start()
        for step in JOB.steps:
            end_s += step.seconds
            while (left_s := end_s - time.monotonic()) > 0:
                if step.mode == "pause":
                    gevent.sleep(left_s)
                else:
                    self.run_step(step)
            self.end_step(step)
        _running.remove(self)
        if not _running:
            np.save(FOLDER / "samples.npy", np.array(_samples, dtype=np.float64).reshape(-1, 4))
            gevent.spawn(self.environment.runner.quit)
        gevent.sleep(_START_S_MAX)

    tasks = (_run_job,)

    def _wait_for_start(self) -> float:
        (FOLDER / f"ready-{type(self).__name__}").touch()
        signal, latest_s = FOLDER.parent / "start", time.monotonic() + _START_S_MAX
        while not signal.exists():
            if time.monotonic() > latest_s:
                raise TimeoutError("the scenario did not start")
            gevent.sleep(0.02)
        if JOB.is_background:
            for thread in Path("/proc/self/task").iterdir():
                os.sched_setscheduler(int(thread.name), os.SCHED_IDLE, os.sched_param(0))
        begin_s = float(signal.read_text(encoding="ascii"))
        gevent.sleep(max(0.0, begin_s - time.monotonic()))
        return begin_s
