"""Background jobs: what is retried, and what their reports say."""

import asyncio

import pytest

from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.errors import Unavailable
from holdfast_kvstore.runtime.jobs import Jobs


def test_a_job_on_a_loop_is_retried_stands_by_and_ends_at_a_bug() -> None:
    jobs, may_work = Jobs(), iter([True, True, False, True])
    outcomes, states = iter([Unavailable("no leader"), None, KeyError("bug")]), []

    def when() -> bool:
        states.append(jobs.report()[0].state)
        return next(may_work)

    async def step() -> None:
        assert jobs.report()[0].state == "working"
        if (error := next(outcomes)) is not None:
            raise error

    with pytest.raises(KeyError):
        asyncio.run(jobs.repeat("renew", step, 0.001, when=when))
    assert states == ["waiting", "failing", "waiting", "standby"]
    (report,) = jobs.report()
    assert (report.name, report.state, report.errors) == ("renew", "stopped", 1)
    assert report.last_error == "Unavailable: no leader"
    assert report.last_run_at_ms >= report.last_error_at_ms > 0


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
