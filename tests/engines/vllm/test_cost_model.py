"""When a hit is worth its load."""

from __future__ import annotations

from holdfast.engines._core.counters import Counters
from holdfast.engines.vllm.scheduler.cost_model import CostModel, LatencyEstimator
from holdfast.engines.vllm.scheduler.holds import KnownKeys
from tests.support.engines.standing_clock import Clock


def measured(
    load_s: float, compute_s: float, *, always: bool = False
) -> tuple[CostModel, Counters]:
    """After one load and one step of 1,024 tokens each."""
    counters, clock = Counters(), Clock()
    cost_model = CostModel(always, counters, clock)
    cost_model.step_begins(1, {"a": 1024})
    clock.now += compute_s
    cost_model.step_ended(1)
    cost_model.loaded(1024, load_s)
    return cost_model, counters


def test_what_was_not_measured_is_tried() -> None:
    assert CostModel(False, Counters(), Clock()).offers(512)


def test_a_load_that_is_faster_is_offered() -> None:
    assert measured(0.1, 0.5)[0].offers(1024)


def test_a_load_that_is_slower_is_held_back_and_counted_and_tried_again() -> None:
    cost_model, counters = measured(0.5, 0.1)
    offered = [cost_model.offers(1000) for _ in range(32)]
    assert offered.count(True) == 2 and offered[15] and offered[31]
    assert counters.total("declined_tokens/slower_than_computing") == 30_000


def test_hits_are_loaded_again_within_seconds_of_a_slow_spell() -> None:
    clock = Clock()
    cost_model = CostModel(False, Counters(), clock)
    cost_model.step_begins(1, {"a": 1024})
    clock.now += 0.5
    cost_model.step_ended(1)
    for tokens in (1024, 1024, 4096):
        cost_model.loaded(tokens, 4.9)
    assert not cost_model.offers(1024)
    clock.now += 2
    assert [cost_model.offers(1024) for _ in range(2)] == [True, False], "one trial"
    cost_model.loaded(1024, 4.9)
    assert not cost_model.offers(1024), "the trial was slow too"
    clock.now += 2
    assert cost_model.offers(1024)
    cost_model.loaded(1024, 0.05)
    assert all(cost_model.offers(tokens) for tokens in (1024, 4096) for _ in range(20))


def test_it_can_be_turned_off() -> None:
    cost_model, _ = measured(0.5, 0.1, always=True)
    assert all(cost_model.offers(1024) for _ in range(8))


def test_steps_that_overlap_share_the_time() -> None:
    counters, clock = Counters(), Clock()
    cost_model = CostModel(False, counters, clock)
    cost_model.step_begins(1, {"a": 1024})
    cost_model.step_begins(2, {"a": 1024})
    clock.now += 1.0
    cost_model.step_ended(1)
    clock.now += 0.1
    cost_model.step_ended(2)
    cost_model.loaded(1024, 0.8)
    assert not cost_model.offers(1024), "1.0 s and 0.1 s, learned with the weight of the newest"


def test_steps_of_decoding_say_nothing_about_prompts() -> None:
    counters, clock = Counters(), Clock()
    cost_model = CostModel(False, counters, clock)
    cost_model.step_begins(1, {str(number): 1 for number in range(200)})
    clock.now += 5.0
    cost_model.step_ended(1)
    cost_model.loaded(1024, 10.0)
    assert cost_model.offers(1024)


def test_a_tempo_goes_by_the_nearest_size() -> None:
    estimator = LatencyEstimator()
    assert estimator.expects(10) is None
    estimator.took(16, 0.16)
    estimator.took(4096, 4.096)
    assert estimator.expects(20) == 0.2
    assert estimator.expects(8000) == 8.0
    estimator.took(16, 0.0)
    assert estimator.expects(16) == 0.16


def test_known_keys_are_forgotten_in_time_and_at_their_limit() -> None:
    clock = Clock()
    keys = KnownKeys(2, 10.0, clock)
    keys.add((0, b"a"))
    keys.add((0, b"b"))
    keys.add((1, b"a"))
    assert (0, b"a") not in keys and (0, b"b") in keys and (1, b"a") in keys
    clock.now += 11
    assert (0, b"b") not in keys and len(keys) == 1
