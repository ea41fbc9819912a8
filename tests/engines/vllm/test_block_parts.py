"""Large blocks are cut into parts, which fill a data node's arena."""

import uuid

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

import holdfast
from holdfast.engines._core.parts import part_keys
from holdfast.engines.vllm.model.heads import KvShard
from holdfast.engines.vllm.worker import block_parts
from holdfast.engines.vllm.worker.kv_memory import Page
from tests.engines.core.test_connection import wrong_key
from tests.engines.vllm import vllm_stand_in
from tests.engines.vllm.vllm_stand_in import HASH_TOKENS, LAYERS, StandInEngine
from tests.support.engines.settings import settings_for

MIB = 1 << 20
EXTENT_BYTES = 16 * MIB
ARENA_MIB = 128


def cut(layers, *, is_divisible=True):
    """Returns each stored shard with its pages."""
    pages = {0: layers}
    whole = KvShard(0, "label", {}, sum(page.nbytes for page in layers), True, 0)
    whole = block_parts.with_parts(whole, pages, is_divisible=is_divisible)
    return [(shard, pages[shard.pages]) for shard in whole.cut or [whole]]


def spans(pages):
    """Returns the bytes of block 0 that pages cover, as sorted ranges of which no two touch."""
    found = []
    runs = ((it.base + n * it.run_stride, it.run_bytes) for it in pages for n in range(it.runs))
    for start, nbytes in sorted(runs):
        first = found.pop()[0] if found and found[-1][1] == start else start
        found.append((first, start + nbytes))
    return found


@given(
    st.lists(st.tuples(st.integers(1, 5000), st.integers(1, 5)), min_size=1, max_size=9),
    st.booleans(),
)
def test_the_parts_hold_each_byte_once(shapes, is_divisible):
    layers = [
        Page(0, number << 32, 1 << 28, 1026 * size, runs, 1 << 24)
        for number, (size, runs) in enumerate(shapes)
    ]
    stored = cut(layers, is_divisible=is_divisible)
    assert spans([page for _, pages in stored for page in pages]) == spans(layers)
    assert len({shard.identity for shard, _ in stored}) == len(stored)
    for shard, pages in stored:
        sizes = [sum(it.nbytes for it in pages if it.part == part) for part in range(shard.parts)]
        assert sizes == [shard.block_bytes] * shard.parts
        if not is_divisible:  # Values stay with their scales.
            assert {it.nbytes for it in pages} <= {it.nbytes for it in layers}


@pytest.mark.parametrize("layers", [1, 2, 7, 8, 30, 61, 94])
def test_blocks_of_1_to_64_mib_fill_their_extents(layers):
    for nbytes in np.geomspace(MIB, 64 * MIB, 500):
        page_bytes = int(nbytes) // layers // 2 * 2
        stored = cut([Page(0, number << 32, 1 << 28, page_bytes) for number in range(layers)])
        slots = {it.block_bytes: -(-it.block_bytes // 4096) * 4096 for it, _ in stored}
        extents = sum(it.parts / (EXTENT_BYTES // slots[it.block_bytes]) for it, _ in stored)
        assert layers * page_bytes >= 0.85 * extents * EXTENT_BYTES, page_bytes


def prompt(number, blocks):
    return [number, *range(blocks * HASH_TOKENS)]


@pytest.mark.process
@pytest.mark.parametrize("block_mib", [2.01, 5.5, 8.25, 64])
def test_a_data_node_fills_its_arena(daemons, monkeypatch, block_mib):
    monkeypatch.setattr(vllm_stand_in, "PAGE_BYTES", int(block_mib * MIB) // LAYERS)
    prompts = [prompt(number, 1) for number in range(int(1.5 * ARENA_MIB / block_mib))]
    keys = [vllm_stand_in.Request("", tokens).block_hashes[0] for tokens in prompts]
    with holdfast.local(arena_mib=ARENA_MIB) as local, local.connect() as cluster:
        with StandInEngine(settings_for(local), "weights", blocks=4) as engine:
            engine.until_open()
            for tokens in prompts:
                engine.run("request", tokens)
        (space,) = map(cluster.space, cluster.spaces())
        parts = part_keys(keys, LAYERS * vllm_stand_in.PAGE_BYTES // space.block_bytes)
        kept_bytes = space.block_bytes * sum(space.exists(each).count for each in parts)
    assert 0.85 <= kept_bytes / (ARENA_MIB * MIB) <= 1


@pytest.mark.process
@pytest.mark.parametrize("on_device", [False, True])
def test_a_block_over_16_mib_is_a_hit_only_with_all_its_parts(reach, monkeypatch, on_device):
    monkeypatch.setattr(vllm_stand_in, "PAGE_BYTES", 33 * MIB // 4)
    prefix, tokens = uuid.uuid4().hex[:8], prompt(0, 3)
    settings = {**reach, "space": prefix, "staging_bytes": 32 * MIB}

    def serve():
        with StandInEngine(settings, prefix, blocks=6, on_device=on_device) as engine:
            engine.until_open()
            return engine.run("request", tokens)

    assert [serve(), serve()] == [0, 3 * HASH_TOKENS]
    last_key = vllm_stand_in.Request("", tokens).block_hashes[-1]
    with holdfast.connect(
        **{name: reach[name] for name in ("address", "tenant", "key")}
    ) as cluster:
        (name,) = (name for name in cluster.spaces() if name.startswith(prefix))
        cluster.space(name).delete(part_keys([last_key], 8)[5])
    assert serve() == 2 * HASH_TOKENS


@pytest.mark.process
def test_a_space_of_whole_blocks_from_an_earlier_release_stays_in_use(
    engine_cluster, reach, monkeypatch, tmp_path
):
    monkeypatch.setattr(vllm_stand_in, "PAGE_BYTES", 2 * MIB)
    weights = uuid.uuid4().hex

    def serve(blocks, *, is_released):
        with monkeypatch.context() as patch:
            if is_released:
                patch.setattr(vllm_stand_in, "with_parts", lambda whole, *_, **__: whole)
            with StandInEngine(reach, weights, blocks=8) as engine:
                engine.until_open()
                return engine.run("request", prompt(0, blocks)) // HASH_TOKENS

    assert serve(2, is_released=True) == 0
    (key := tmp_path / "key").write_text(wrong_key(engine_cluster.key))
    with StandInEngine({**reach, "key": f"file:{key}"}, weights, blocks=8) as refused:
        refused.until(lambda: refused.counters.total("spaces_refused/unauthenticated"))
        key.write_text(engine_cluster.key)
        refused.until_open()
    assert serve(4, is_released=False) == 2
    assert serve(5, is_released=True) == 4
