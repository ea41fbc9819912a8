"""Retention, prefetch and touch by the scheduler side, on a real cluster."""

from __future__ import annotations

from functools import partial

import numpy as np
import pytest

from holdfast.engines.vllm.worker import block_parts
from tests.engines.vllm.test_sides import MIXED, WINDOW, prompt
from tests.engines.vllm.vllm_stand_in import HASH_TOKENS, PAGE_BYTES, Request, StandInEngine
from tests.support.engines.advice import hints
from tests.support.engines.settings import settings_for
from tests.support.metanode.member_processes import wait_until

pytestmark = pytest.mark.process
SESSION = {"session_id": "agent"}
QUOTA_BYTES = 16 << 20


def hashes(tokens):
    return list(Request("", tokens).block_hashes)


@pytest.fixture
def engine(reach, request):
    with StandInEngine(reach, request.node.name, **getattr(request, "param", {})) as started:
        started.until_open()
        yield started


def test_a_session_survives_a_flood_in_all_groups_ranks_and_parts(one_node, monkeypatch, tmp_path):
    monkeypatch.setattr(block_parts, "PART_BYTES_MAX", PAGE_BYTES)
    key = tmp_path / "agents.key"
    key.write_text(one_node.admin.create_tenant("agents", QUOTA_BYTES).api_key)
    reach = {**settings_for(one_node), "tenant": "agents", "key": f"file:{key}"}
    with StandInEngine(reach, "flooded", groups=MIXED, workers=2) as engine:
        engine.until_open()
        engine.run("kept", prompt(8), kv_transfer_params=SESSION)
        blocks = engine.counters.total("save_blocks_good")
        engine.run("control", prompt(8, seed=1))
        engine.until(lambda: engine.counters.total("retain_blocks_good") == blocks)
        space = engine.connection._cluster.space("flood", block_bytes=PAGE_BYTES, create=True)
        with space.register(np.zeros(QUOTA_BYTES // 4, np.uint8)) as region:
            for batch in range(16):
                keys = [b"%d/%d" % (batch, it) for it in range(region.nbytes // PAGE_BYTES)]
                space.put(keys, region.blocks())
        assert engine.run("control again", prompt(8, seed=1)) == 0
        assert engine.run("kept again", prompt(8)) == 8 * HASH_TOKENS


def test_a_later_turn_adds_to_the_retention_and_covers_generated_tokens(engine, advice):
    engine.run("first", prompt(4), session_id="agent")
    engine.until(lambda: advice.retained("agent") == dict.fromkeys(hashes(prompt(4)), 300))
    parameters = {**SESSION, "kv_hints": hints("retain", ttl_s=900)}
    request = engine.arrive("second", prompt(2) + prompt(1, seed=1), kv_transfer_params=parameters)
    engine.matched(request)
    engine.compute(request)
    request.tokens += prompt(2, seed=2)
    engine.compute(request)
    engine.finish(request)
    expected = dict.fromkeys(hashes(prompt(4)), 300) | dict.fromkeys(request.block_hashes, 900)
    engine.until(lambda: advice.retained("agent") == expected)
    engine.run("short", prompt(1), session_id="agent")
    engine.until(lambda: engine.counters.total("retain_blocks_good") == 4 + 5 + 1)
    (retention,) = engine.scheduler.spaces.handles()[0][0]._space.retentions()
    assert (retention.holder, retention.blocks) == ("agent", 7)
    assert retention.expires_in_s > 300
    engine.run("last", prompt(0), session_id="agent", kv_hints=hints("release"))
    engine.until(lambda: not advice.retained("agent"))


def test_retention_waits_for_another_request_that_saves_the_same_blocks(engine, advice):
    first, second = engine.arrive("a", prompt(4)), engine.arrive("b", prompt(4), session_id="agent")
    for request in (first, second):
        engine.matched(request)
        engine.make_room(request, request.num_tokens)
    step = engine.scheduler.step({"a": 69, "b": 69}, lambda name: engine.requests[name].table, {})
    engine.finish(second)
    (worker,) = engine.workers
    assert len(engine.scheduler._sessions._waiting) == 1
    worker.side.begin(step)
    worker.side.save(step)
    engine.until(lambda: list(advice.retained("agent")) == hashes(prompt(4)))


def test_another_engine_releases_a_session_by_its_id_alone(reach, request, engine, advice):
    engine.run("first", prompt(4), session_id="agent")
    engine.until(lambda: len(advice.retained("agent")) == 4)
    with StandInEngine(reach, request.node.name) as other:
        other.until_open()
        other.run("last", prompt(1, seed=9), session_id="agent", kv_hints=hints("release"))
        other.until(lambda: other.counters.total("release_blocks_good") == 4)
    assert not advice.retained("agent")


@pytest.mark.parametrize(
    ("engine", "parameters"),
    [
        ({"session_retain_s": 0}, SESSION),
        ({"save": False}, SESSION),
        ({}, {**SESSION, "holdfast_save": False}),
        ({}, {**SESSION, "kv_hints": "retain"}),
    ],
    indirect=["engine"],
)
def test_requests_that_retain_nothing(engine, parameters, advice):
    engine.run("a", prompt(3), kv_transfer_params=parameters)
    engine.run("b", prompt(1), kv_hints=hints("retain", lease_id="later"))
    engine.until(lambda: advice.keys("retain"))
    assert advice.keys("retain") == hashes(prompt(1))


@pytest.mark.parametrize("is_queued", [False, True])
def test_the_engines_own_prefix_is_touched_and_the_rest_is_prefetched(engine, advice, is_queued):
    keys = hashes(prompt(7))
    engine.run("stored", prompt(7))
    assert advice.positions() == {key: place for place, key in enumerate(keys)}
    engine.scheduler.spaces.handles()[0][0].delete([keys[5]]).outcome()
    engine.pool.cached = set(keys[:2]) if is_queued else set()
    request = engine.arrive("next", prompt(9), num_computed_tokens=2 * HASH_TOKENS)
    if is_queued:
        engine.until(lambda: advice.keys("prefetch"))
    else:
        # No step may run first: it would act on the lookup with an estimate from the empty pool.
        ask = partial(engine.scheduler.matched, request, request.num_computed_tokens)
        wait_until("the lookup ends", lambda: ask()[0] is not None)
    assert engine.matched(request) == 3 * HASH_TOKENS
    assert (advice.keys("touch"), advice.keys("prefetch")) == (keys[:2], keys[2:5])
    engine.until(lambda: engine.counters.total("touch_blocks_good") == 2)
    engine.until(lambda: engine.counters.total("prefetch_blocks_good") == 3)


@pytest.mark.parametrize("engine", [{"groups": WINDOW}], indirect=True)
def test_of_a_window_only_the_blocks_that_are_loaded_are_prefetched(engine, advice):
    engine.run("stored", prompt(8))
    engine.run("loaded", prompt(8))
    assert advice.keys("prefetch") == hashes(prompt(8)) + hashes(prompt(8))[5:]
    assert engine.counters.total("load_blocks_good") == 8 + 3


@pytest.mark.parametrize(("envelope", "call"), [(None, "touch"), (hints("prefetch"), "prefetch")])
def test_a_hit_that_is_not_loaded_is_prefetched_only_on_request(engine, advice, envelope, call):
    engine.run("stored", prompt(3))
    engine.arrive("computed", prompt(3), skip_reading_prefix_cache=True, kv_hints=envelope)
    engine.until(lambda: advice.keys(call))
    assert advice.keys("touch") + advice.keys("prefetch") == advice.keys(call) == hashes(prompt(3))
