"""Calls are paused while nobody answers, and said once."""

from __future__ import annotations

import logging

import pytest

from holdfast.engines._core.circuit_breaker import (
    FAILURES_TO_OPEN,
    PAUSE_S_MAX,
    PAUSE_S_MIN,
    CircuitBreaker,
)
from holdfast.engines._core.counters import Counters
from tests.support.engines.standing_clock import Clock

LOG = logging.getLogger("tests.engines.health")


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def counters() -> Counters:
    return Counters()


@pytest.fixture
def breaker(counters: Counters, clock: Clock) -> CircuitBreaker:
    return CircuitBreaker(counters, LOG, clock)


def fail(breaker: CircuitBreaker, times: int = FAILURES_TO_OPEN) -> None:
    for _ in range(times):
        breaker.bad("timed_out")


def test_a_few_silent_calls_are_no_outage(breaker: CircuitBreaker, counters: Counters) -> None:
    fail(breaker, FAILURES_TO_OPEN - 1)
    assert breaker.allows()
    assert not breaker.failing
    breaker.good()
    fail(breaker, FAILURES_TO_OPEN - 1)
    assert breaker.allows()
    assert counters.total("outages") == 0


def test_one_certain_failure_is_enough(breaker: CircuitBreaker) -> None:
    breaker.bad("unavailable", certain=True)
    assert breaker.failing
    assert not breaker.allows()


def test_members_are_the_cluster_while_no_space_is_open(breaker: CircuitBreaker) -> None:
    breaker.members("unavailable", serving=False)
    assert (breaker.failing, breaker.allows()) == (True, False)
    breaker.members(None, serving=False)
    assert (breaker.failing, breaker.allows()) == (False, True)


def test_members_that_are_silent_pause_no_calls_to_an_open_space(
    breaker: CircuitBreaker, counters: Counters
) -> None:
    breaker.members("unavailable", serving=True)
    # Nobody is to wait for another space.
    assert (breaker.failing, breaker.allows()) == (True, True)
    breaker.members(None, serving=True)
    assert (breaker.failing, breaker.allows()) == (False, True)
    assert counters.total("outages") == 0


def test_members_that_answer_do_not_end_an_outage_of_data_nodes(
    breaker: CircuitBreaker, caplog: pytest.LogCaptureFixture
) -> None:
    fail(breaker)
    breaker.members(None, serving=True)
    assert breaker.failing
    assert not breaker.allows()
    assert "reachable again" not in caplog.text


def test_one_call_is_let_through_after_each_pause_and_pauses_grow(
    breaker: CircuitBreaker, clock: Clock
) -> None:
    fail(breaker)
    pause = PAUSE_S_MIN
    for _ in range(10):
        clock.now += pause * 0.99
        assert not breaker.allows()
        clock.now += pause * 0.02
        assert breaker.allows()
        assert not breaker.allows()
        breaker.bad("timed_out")
        pause = min(pause * 2, PAUSE_S_MAX)
    assert pause == PAUSE_S_MAX


def test_a_call_that_is_let_through_and_never_ends_does_not_end_the_attempts(
    breaker: CircuitBreaker, clock: Clock
) -> None:
    fail(breaker)
    for _ in range(3):
        clock.now += PAUSE_S_MIN
        assert breaker.allows()


def test_calls_that_end_late_do_not_make_a_pause_longer(
    breaker: CircuitBreaker, clock: Clock
) -> None:
    fail(breaker)
    fail(breaker, 20)  # they were under way when the outage was noticed
    clock.now += 2 * PAUSE_S_MIN
    assert breaker.allows()


def test_an_outage_is_said_once_at_its_start_and_once_at_its_end(
    breaker: CircuitBreaker, counters: Counters, clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    counters.add("load_blocks_good", 42)
    with caplog.at_level(logging.INFO, LOG.name):
        for _ in range(3):
            fail(breaker)
            clock.now += PAUSE_S_MAX
        assert len(caplog.records) == 1
        assert "timed_out" in caplog.text
        assert "42" in caplog.text
        breaker.good()
        breaker.good()
        assert len(caplog.records) == 2
        assert breaker.allows()
    assert counters.total("outages") == 1


def test_the_next_outage_begins_with_the_shortest_pause(
    breaker: CircuitBreaker, clock: Clock
) -> None:
    fail(breaker)
    for _ in range(6):
        clock.now += PAUSE_S_MAX
        assert breaker.allows()
        breaker.bad("timed_out")
    breaker.good()
    fail(breaker)
    assert not breaker.allows()
    clock.now += PAUSE_S_MIN
    assert breaker.allows()


def test_wrong_bytes_are_said_once(
    breaker: CircuitBreaker, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.WARNING, LOG.name):
        breaker.wrong()
        breaker.wrong()
    assert [record.message for record in caplog.records if "corrupt blocks" in record.message]
    assert len(caplog.records) == 1
    assert breaker.allows()
