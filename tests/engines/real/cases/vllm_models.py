"""vLLM with more than one worker, and with more than one kind of attention."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from holdfast.local_cluster.waiting import wait_for
from tests.engines.real.bed import Bed
from tests.engines.real.row import Case, Row
from tests.engines.real.stored_blocks import STORED_S, StoredBlocks
from tests.engines.real.tiny_conv_model import make_conv_model
from tests.engines.real.tiny_model import Shape, prompt
from tests.engines.real.verdict import Verdict
from tests.engines.real.vllm_engine import Counted, EngineSpec, Output, Prompt, VllmEngine

WINDOW = 128
WORKERS = 2
_HEARTBEATS_S = 3.0
_IS_OPEN = r"\(Worker_TP\d.* space \S+ is open"
"""What a worker's part of the connector says once it can store."""


def tensor_parallel(bed: Bed) -> Iterator[Row]:
    """Two workers, each with half of the heads; a prefix is as long as its shortest shard."""
    fleet = bed.fleet
    asked = [Prompt(prompt(400, 1000)), Prompt(prompt(401, 500))]
    references = fleet.references(asked)
    engine = fleet.start("parallel", fleet.spec(workers=WORKERS, prefix_caching=False))
    _open_spaces(engine)
    before = _blocks_stored(bed)
    store = Verdict("vllm: tensor parallel 2 stores")
    counted = Counted(engine)
    store.outputs(engine.generate(asked), references)
    store.hits_of(counted, 0)
    wanted = 2 * sum(each.blocks for each in asked)
    wait_for("store of both shards", lambda: _blocks_stored(bed) >= before + wanted, STORED_S)
    store.saw(f"{_blocks_stored(bed) - before} blocks of both shards")
    yield store.row()
    load = Verdict("vllm: tensor parallel 2 loads in fresh workers")
    engine.rebuild(engine.spec)
    _open_spaces(engine)
    counted = Counted(engine)
    load.outputs(engine.generate(asked), references)
    load.hits_of(counted, sum(each.hit_tokens for each in asked))
    yield load.row()
    yield from _other_size(bed, engine, asked)


def _other_size(bed: Bed, parallel: VllmEngine, stored: Sequence[Prompt]) -> Iterator[Row]:
    """One worker with `store_tp_size` 2 loads the blocks of two workers, and they load its own."""
    fleet = bed.fleet
    asked = [Prompt(prompt(403, 700))]
    references = fleet.references([*stored, *asked])
    single = fleet.changing(fleet.spec(kv=fleet.kv(store_tp_size=WORKERS)))
    load = Verdict("vllm: tensor parallel 1 loads what 2 stored")
    counted = Counted(single)
    load.outputs(single.generate(stored), references[:-1])
    load.hits_of(counted, sum(each.hit_tokens for each in stored))
    yield load.row()

    back = Verdict("vllm: tensor parallel 2 loads what 1 stored")
    single.generate(asked)
    wanted = WORKERS * asked[0].blocks
    wait_for("its store", lambda: counted.grown().get("save_blocks_good", 0) >= wanted, STORED_S)
    counted = Counted(parallel)
    back.outputs(parallel.generate(asked), references[-1:])
    back.hits_of(counted, asked[0].hit_tokens)
    yield back.row()


def replicated_head(bed: Bed) -> Iterator[Row]:
    """Two workers hold the model's only KV head. It is stored once, as one worker stores it, and
    fetched once."""
    fleet = bed.fleet
    model = fleet.model("one-head", hidden=128)
    asked = [Prompt(prompt(405, 1000))]
    references = fleet.references(asked, model=model)
    spaces = _spaces_of_blocks(bed)
    engine = fleet.start("replicas", EngineSpec(model, fleet.kv(transport="tcp"), workers=WORKERS))
    _open_spaces(engine)
    before = _blocks_stored(bed)
    verdict = Verdict("vllm: replicas of a head store it once")
    verdict.outputs(engine.generate(asked), references)
    wait_for("its store", lambda: _blocks_stored(bed) >= before + asked[0].blocks, STORED_S)
    single = fleet.changing(EngineSpec(model, fleet.kv()))
    counted = Counted(single)
    verdict.outputs(single.generate(asked), references)
    verdict.hits_of(counted, asked[0].hit_tokens)
    verdict.equal("spaces of all three workers", _spaces_of_blocks(bed) - spaces, 1)
    yield verdict.row()
    verdict = Verdict("vllm: replicas of a head fetch it once")
    engine.reset()
    sent, counted = _bytes_sent(bed, 0), Counted(engine)
    verdict.outputs(engine.generate(asked), references)
    verdict.hits_of(counted, asked[0].hit_tokens)
    stored = asked[0].hit_tokens * Shape(4, 128).kv_bytes_per_token(4)
    ratio = (_bytes_sent(bed, sent + stored) - sent) / stored
    verdict.saw(f"the data nodes sent {ratio:.2f} times the stored bytes")
    verdict.holds("they sent at most 1.1 times", ratio <= 1.1)
    yield verdict.row()


def _spaces_of_blocks(bed: Bed) -> int:
    """Leaves out the space in which engines record the digests of their weights."""
    spaces = bed.cluster.admin.list_spaces(bed.cluster.tenant)
    return sum(not it.name.startswith("kv-weights-") for it in spaces)


def _bytes_sent(bed: Bed, least: int) -> int:
    """Returns the bytes that the data nodes have sent, once their heartbeats have reported at least
    `least` and then nothing new for a while."""
    changed_at, last = 0.0, -1

    def is_settled() -> bool:
        nonlocal changed_at, last
        sent = sum(node.load.bytes_out for node in bed.cluster.admin.list_nodes().nodes)
        if sent != last:
            changed_at, last = time.monotonic(), sent
        return sent >= least and time.monotonic() - changed_at > _HEARTBEATS_S

    wait_for("the nodes' counts of bytes", is_settled, STORED_S)
    return last


def _open_spaces(engine: VllmEngine) -> None:
    """Spaces are opened with the first prompt, which is not stored itself when both workers leave
    the cluster no processor."""
    said = engine.driven.times_said(_IS_OPEN)
    engine.generate([Prompt(prompt(402, 100))])
    wait_for("open spaces", lambda: engine.driven.times_said(_IS_OPEN) >= said + WORKERS, STORED_S)


def sliding_window(bed: Bed) -> Iterator[Row]:
    """Two of three layers look back 128 tokens: three KV groups, two of them windows."""
    fleet = bed.fleet
    model = fleet.model("window", layers=6, sliding_window=WINDOW)
    asked = [Prompt(prompt(410, 1000)), Prompt(prompt(411, 600))]
    references = fleet.references(asked, model=model)
    spec = EngineSpec(model, fleet.kv())
    first = fleet.start("window", spec)
    before = _blocks_stored(bed)
    store = Verdict("vllm: a model with sliding windows stores")
    store.outputs(first.generate(asked), references)
    # Of the windows' groups at least the last blocks, of the full one all.
    least = sum(each.blocks for each in asked)
    wait_for("store of its blocks", lambda: _blocks_stored(bed) >= before + least, STORED_S)
    store.saw(f"{_settled_blocks(bed, first) - before} blocks of three groups")
    yield store.row()
    load = Verdict("vllm: a model with sliding windows loads in a fresh process")
    second = fleet.start("window-load", spec)
    counted = Counted(second)
    load.outputs(second.generate(asked), references)
    load.hits_of(counted, sum(each.hit_tokens for each in asked))
    yield load.row()
    yield _window_damaged(bed, model, first, second)


def last_state(bed: Bed) -> Iterator[Row]:
    """Every second layer keeps a state: of a prefix only its last one is needed, and exists.

    vLLM on a CPU answers a little differently for such a model where a prompt is cut elsewhere.
    So prompts come one by one, and what is loaded is compared with what vLLM makes of the same
    prefix out of its own cache.
    """
    fleet = bed.fleet
    model = fleet.model("conv", make_conv_model)
    asked = [Prompt(prompt(420, 1000)), Prompt(prompt(421, 640)), Prompt(prompt(422, 3000))]
    other = [Prompt([*asked[0].tokens[: asked[0].hit_tokens], *prompt(423, 200)])]
    plain = fleet.changing(EngineSpec(model))
    computed, cached = _one_by_one(plain, asked), _one_by_one(plain, asked)
    own = Counted(plain)
    branched, own_hits = plain.generate(other), own.local_hits()
    spec = EngineSpec(model, fleet.kv())
    first = fleet.changing(spec)
    before = _blocks_stored(bed)
    store = Verdict("vllm: a model with recurrent states stores")
    store.outputs(_one_by_one(first, asked), computed)
    least = sum(each.blocks for each in asked) + len(asked)
    wait_for("store of its blocks", lambda: _blocks_stored(bed) >= before + least, STORED_S)
    store.saw(f"{_settled_blocks(bed, first) - before} blocks of both groups")
    yield store.row()
    load = Verdict("vllm: a model with recurrent states loads in a fresh process")
    second = fleet.start("states-load", spec)
    counted = Counted(second)
    load.outputs(_one_by_one(second, asked), cached)
    load.hits_of(counted, sum(each.hit_tokens for each in asked))
    yield load.row()
    branch = Verdict("vllm: another prompt branches off at a stored state")
    second.reset()
    counted = Counted(second)
    branch.outputs(second.generate(other), branched)
    branch.equal("hits of vLLM's own cache", own_hits, asked[0].hit_tokens)
    branch.hits_of(counted, asked[0].hit_tokens)
    yield branch.row()


def _one_by_one(engine: VllmEngine, asked: Sequence[Prompt]) -> list[Output]:
    return [output for each in asked for output in engine.generate([each])]


def _window_damaged(bed: Bed, model: Path, first: VllmEngine, second: VllmEngine) -> Row:
    """With several groups a load that fails is told as a whole, and the prompt computed anew."""
    fleet = bed.fleet
    asked = [Prompt(prompt(412, 1000))]
    references = fleet.references(asked, model=model)
    before = len(first.puts())
    first.generate(asked)
    wait_for("its puts", lambda: len(first.puts()) > before + 2, STORED_S)
    puts = first.puts()[before:]
    of_one = [put for put in puts if put["space"] == puts[0]["space"]]
    blocks = StoredBlocks.of_puts(fleet.client, of_one)
    blocks.wait_until_stored()
    verdict = Verdict("vllm: a flipped byte in a block of a sliding window model")
    # The last full blocks are those that every group needs.
    verdict.equal("copies flipped", blocks.flip(bed.cluster, block=len(blocks.keys) - 3), 1)
    counted = Counted(second)
    verdict.outputs(second.generate(asked), references)
    corrupt = int(counted.grown().get("load_bad/corrupt", 0))
    verdict.saw(f"counted load_bad/corrupt {corrupt}")
    verdict.holds("the corrupt block is counted", corrupt > 0)
    return verdict.row()


def _settled_blocks(bed: Bed, engine: VllmEngine) -> int:
    """Blocks in the cluster, once all keys that `engine` has put are there."""
    puts = engine.puts()
    for space in sorted({put["space"] for put in puts}):
        of_space = [put for put in puts if put["space"] == space]
        keys = [bytes.fromhex(key) for put in of_space for key in put["keys"]]
        StoredBlocks(bed.fleet.client.space(space), keys).wait_until_stored()
    return _blocks_stored(bed)


def _blocks_stored(bed: Bed) -> int:
    return sum(node.load.blocks for node in bed.cluster.admin.list_nodes().nodes)


CASES = [
    Case("vllm-tensor-parallel", "vllm", tensor_parallel),
    Case("vllm-replicated-head", "vllm", replicated_head),
    Case("vllm-last-state", "vllm", last_state),
    Case("vllm-sliding-window", "vllm", sliding_window),
]
