"""Background jobs: what is retried, and what their reports say."""

import asyncio

import pytest
from structlog.testing import capture_logs

from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.errors import Unavailable
from holdfast_kvstore.runtime.jobs import FatalJobError, Jobs


def test_a_job_on_a_loop_is_retried_and_stands_by_until_a_fatal_error() -> None:
    jobs, may_work = Jobs(), iter([True, True, False, True, True, True])
    outcomes = iter([Unavailable("no leader"), None, KeyError("bug"), None, FatalJobError("end")])
    states = []

    def when() -> bool:
        states.append((jobs.report()[0].state, jobs.report()[0].has_crashed))
        return next(may_work)

    async def step() -> None:
        assert jobs.report()[0].state == "working"
        if (error := next(outcomes)) is not None:
            raise error

    with pytest.raises(FatalJobError), capture_logs() as logged:
        asyncio.run(jobs.repeat("renew", step, 0.001, when=when))
    assert states == [
        *((state, False) for state in ("waiting", "failing", "waiting", "standby")),
        ("failing", True),
        ("waiting", False),
    ]
    (report,) = jobs.report()
    assert (report.name, report.state, report.errors) == ("renew", "stopped", 2)
    assert report.last_error == "KeyError: 'bug'"
    assert report.last_run_at_ms >= report.last_error_at_ms > 0
    assert [type(it["exc_info"]) for it in logged if it["log_level"] == "error"] == [KeyError]


def test_a_step_chooses_its_pause_and_stopping_does_not_wait_for_it() -> None:
    jobs, pauses = Jobs(), [None, 0, 0]
    jobs.every("sweep", pauses.pop, 3600)
    wait_for("three steps", lambda: jobs.statuses()[0].steps == 3, 60)
    jobs.stop(60)
    assert [(it.state, it.errors) for it in jobs.report()] == [("stopped", 0)]


def test_any_error_fits_in_a_report() -> None:
    def step() -> None:
        raise OSError("\udcff" + "é" * 10_000)

    jobs = Jobs()
    jobs.every("sweep", step, 3600)
    wait_for("an error", lambda: jobs.report()[0].errors, 60)
    jobs.stop(60)
    assert jobs.report()[0].last_error.startswith("OSError: ?é")
    assert jobs.report()[0].ByteSize() < 256
