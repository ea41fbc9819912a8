"""The connector counts each request once in the cluster's hit rate."""

import pytest

from holdfast.engines.vllm.scheduler import scheduler_side
from holdfast.engines.vllm.scheduler.groups import KvGroup
from tests.engines.vllm.vllm_stand_in import HASH_TOKENS, StandInEngine

pytestmark = pytest.mark.process
WINDOW_FIRST = (KvGroup(0, 16, "window", 40), KvGroup(1, 16))


def prompt(blocks):
    return list(range(blocks * HASH_TOKENS + 5))


def delete(engine, request, place, shard=0):
    handle = engine.scheduler.spaces.handles()[0][shard]
    assert handle.delete([request.block_hashes[place]]).outcome().good.all()


@pytest.mark.parametrize(
    "shape", [{}, {"workers": 4}, {"workers": 4, "replicated": True}, {"groups": WINDOW_FIRST}]
)
def test_ranks_shards_and_groups_count_once(reach, prompts, request, shape):
    with StandInEngine(reach, request.node.name, **shape) as engine:
        engine.until_open()
        engine.run("a", prompt(6))
        engine.run("b", prompt(8))
        engine.run("not read", prompt(8), skip_reading_prefix_cache=True)
    assert prompts.counts == [(0, 6), (6, 8)] and prompts.sampled == [6, 8]


def test_a_queued_request_counts_once_with_its_last_lookup(reach, prompts, monkeypatch):
    monkeypatch.setattr(scheduler_side, "_LOOKUP_S", 0.0)
    with StandInEngine(reach, "queued", workers=2) as engine:
        engine.until_open()
        queued = engine.arrive("queued", prompt(8))
        assert [engine.matched(queued) for _ in range(3)] == [0, 0, 0]
        engine.run("first", prompt(6))
        delete(engine, queued, 4, shard=1)
        assert engine.load(queued, engine.matched(queued))
        engine.compute(queued, HASH_TOKENS)
        engine.compute(queued)
    assert prompts.counts == [(0, 6), (4, 8)] and prompts.sampled == [8, 6]


@pytest.mark.parametrize(("gap", "hits"), [(None, 6), (1, 3)])
def test_the_engines_own_cache_adds_no_hits_and_hides_none(reach, prompts, gap, hits):
    with StandInEngine(reach, f"own-cache-{gap}") as engine:
        engine.until_open()
        engine.run("a", prompt(6))
        if gap is not None:
            delete(engine, engine.arrive("for its keys", prompt(6)), gap)
        request = engine.arrive("b", prompt(8), num_computed_tokens=4 * HASH_TOKENS)
        engine.make_room(request, request.num_computed_tokens)
        assert engine.matched(request) == 2 * HASH_TOKENS and engine.load(request, 2 * HASH_TOKENS)
        engine.compute(request)
    assert prompts.counts == [(0, 6), (hits, 8)]


def test_a_failed_load_is_a_miss(reach, prompts):
    with StandInEngine(reach, "failed-load") as engine:
        engine.until_open()
        engine.run("a", prompt(6))
        request = engine.arrive("b", prompt(6))
        found = engine.matched(request)
        delete(engine, request, 0)
        assert not engine.load(request, found)
        engine.compute(request)
    assert prompts.counts == [(0, 6), (0, 6)]
