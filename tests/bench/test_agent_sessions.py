"""The generator of agents' sessions resembles the recorded sessions that it was fitted to."""

from statistics import mean, median

import pytest

from bench.agent_sessions import agent_requests
from bench.replay.trace import Trace


def test_a_seed_gives_the_same_requests_in_order_of_time():
    requests = agent_requests(seed=3, sessions=10, coarseness=16)

    assert requests == agent_requests(seed=3, sessions=10, coarseness=16)
    assert requests != agent_requests(seed=4, sessions=10, coarseness=16)
    times = [request.timestamp_ms for request in requests]
    assert times == sorted(times)
    assert {request.session for request in requests} == set(range(10))


def test_an_id_names_one_prefix_of_one_session():
    named = {}
    for request in agent_requests(sessions=20, coarseness=16):
        for before, block in zip((None, *request.blocks), request.blocks, strict=False):
            assert named.setdefault(block, (request.session, before)) == (request.session, before)


def test_the_totals_are_near_those_of_the_recorded_sessions():
    coarseness = 16
    traces = [
        Trace(tuple(request.blocks for request in agent_requests(seed, 80, coarseness)))
        for seed in range(1, 6)
    ]

    def averaged(value):
        return mean(map(value, traces))

    assert averaged(lambda it: len(it.requests)) == pytest.approx(2002, rel=0.1)
    assert averaged(lambda it: it.distinct_blocks) * coarseness == pytest.approx(268_414, rel=0.1)
    assert averaged(lambda it: median(map(len, it.requests))) * coarseness == pytest.approx(
        1435, rel=0.1
    )
    assert averaged(
        lambda it: it.prefix_blocks_possible() / sum(map(len, it.requests))
    ) == pytest.approx(0.917, abs=0.015)


def test_an_empty_trace_is_refused():
    with pytest.raises(ValueError, match="at least 1"):
        agent_requests(sessions=0)
