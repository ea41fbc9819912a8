"""Saves wait for their turn, within bounds."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from holdfast.engines._core.pending_call import Outcome
from holdfast.engines.vllm.step import Blocks, Report, Saved
from holdfast.engines.vllm.worker.retried import Retried
from holdfast.local_cluster.waiting import wait_for
from tests.engines.vllm.vllm_stand_in import END_S, HASH_TOKENS, StandInEngine
from tests.support.engines.vllm_prompts import prompt

pytestmark = pytest.mark.process


@pytest.fixture
def model(request: pytest.FixtureRequest) -> str:
    return f"saves-{request.node.name}"


@pytest.mark.parametrize("step_blocks", [50, 500])
def test_a_shortage_delays_saving(reach: dict[str, Any], model: str, step_blocks: int) -> None:
    bytes_max = 1 << 20  # 128 blocks
    with StandInEngine(reach, model, save_bytes_max=bytes_max, blocks=512) as engine:
        engine.until_open()
        request = engine.arrive("a", prompt(500, extra=0))
        for _ in range(500 // step_blocks):
            step = engine.compute(request, step_blocks * HASH_TOKENS)
            assert sum(len(part.ids) for save in step.saves for part in save.blocks) <= 128
        engine.finish(request)
        engine.until(lambda: not engine.scheduler.busy)
        assert engine.pool.free == engine.pool.free_at_start
        assert engine.counters.total("save_blocks_good") == 500
        assert sum(len(blocks.ids) for _, blocks in engine.scheduler.take_stored()) == 500
        assert engine.run("b", prompt(500)) == 500 * HASH_TOKENS


def test_only_one_ended_request_waits_beyond_the_bound(reach: dict[str, Any], model: str) -> None:
    with StandInEngine(reach, model, save_bytes_max=1 << 20, blocks=2048) as engine:
        engine.until_open()
        requests = [engine.arrive(str(seed), [seed, *prompt(1000)]) for seed in range(2)]
        for request in requests:
            engine.make_room(request, request.num_tokens)
        engine.step({request.request_id: request.num_tokens for request in requests})
        for request in requests:
            engine.finish(request)
        assert engine.counters.total("save_blocks_dropped/no_room") == 1000
        engine.until(lambda: not engine.scheduler.busy)
        assert engine.pool.free == engine.pool.free_at_start


@pytest.mark.parametrize(
    ("report", "reason"),
    [
        (Report(1, poisoned=True), "after_failed_load"),
        (Report(1, saved={0: Saved(1, (3,))}), "behind_hole"),
        (Report(1, replaced_after=0), "weights_changed"),
    ],
)
def test_waiting_saves_are_dropped_after_trouble(
    reach: dict[str, Any], model: str, report: Report, reason: str
) -> None:
    with StandInEngine(reach, model, save_bytes_max=1 << 20) as engine:
        engine.until_open()
        request = engine.arrive("a", prompt(150))
        engine.make_room(request, request.num_tokens)
        engine.scheduler.step({"a": request.num_tokens}, lambda _: request.table, {})
        engine.scheduler.heard(report)
        assert engine.counters.total(f"save_blocks_dropped/{reason}") == 22
        assert not engine.step({}).saves


def test_a_request_can_opt_out_of_storing(reach: dict[str, Any], model: str) -> None:
    with StandInEngine(reach, model) as engine:
        engine.until_open()
        assert engine.run("a", prompt(3), kv_transfer_params={"holdfast_save": False}) == 0
        assert engine.run("b", prompt(3)) == 0
        loaded = engine.run("c", prompt(3), kv_transfer_params={"holdfast_save": False})
        assert loaded == 3 * HASH_TOKENS


def test_a_save_that_finds_its_keys_busy_is_repeated_from_the_first_missing_block():
    tries = []

    def start(part):
        tries.append(part.first_position)
        good = np.arange(len(part.ids)) < (1 if len(tries) < 3 else 2)
        outcome = Outcome(good, {} if good.all() else {"busy": int((~good).sum())}, 0.0)
        return SimpleNamespace(done=lambda: True, outcome=lambda: outcome)

    saving = Retried(start, Blocks(0, (b"a", b"b", b"c", b"d"), (1, 2, 3, 4), 10), END_S)
    wait_for("the save", saving.done, END_S)
    assert (tries, saving.outcome().prefix) == ([10, 11, 12], 4)
