"""Blocks of other bytes, or of somebody else, are never shared."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from holdfast.local_cluster.waiting import wait_for
from tests.engines.real.bed import Bed
from tests.engines.real.fleet import ENVIRONMENT
from tests.engines.real.row import Case, Row
from tests.engines.real.tiny_model import make_model, prompt
from tests.engines.real.verdict import Verdict
from tests.engines.real.vllm_engine import Counted, EngineSpec, Output, Prompt, VllmEngine


def two_salts(bed: Bed) -> Iterator[Row]:
    """A prompt's salt is part of its keys."""
    fleet = bed.fleet
    tokens = prompt(300, 1000)
    one, two = Prompt(tokens, "one"), Prompt(tokens, "two")
    references = fleet.references([Prompt(tokens)])
    fleet.stored(fleet.store, [one])
    verdict = Verdict("vllm: two cache salts share no block")
    counted = Counted(fleet.load)
    verdict.outputs(fleet.load.generate([two]), references)
    verdict.outputs(fleet.load.generate([Prompt(tokens)]), references)
    verdict.hits_of(counted, 0)
    yield verdict.row()
    same = Verdict("vllm: the same cache salt shares blocks")
    counted = Counted(fleet.load)
    same.outputs(fleet.load.generate([one]), references)
    same.hits_of(counted, one.hit_tokens)
    yield same.row()


def two_dtypes(bed: Bed) -> Iterator[Row]:
    """The same weights computed in another type."""
    fleet = bed.fleet
    asked = Prompt(prompt(310, 1000))
    fleet.stored(fleet.store, [asked])
    references = fleet.references([asked], dtype="bfloat16")
    verdict = Verdict("vllm: two data types share no block")
    spec = EngineSpec(fleet.full, fleet.kv(), prefix_caching=False, dtype="bfloat16")
    engine = fleet.changing(spec)
    counted = Counted(engine)
    fleet.stored(engine, [asked])
    verdict.hits_of(counted, 0)
    again = Counted(engine)
    outputs = engine.generate([asked])
    verdict.equal("hits of its own", again.external_hits(), asked.hit_tokens)
    # Half precision is not compared by log-probability: a prefix that is there moves them.
    equal = outputs[0].tokens == references[0].tokens
    verdict.saw(f"tokens {'equal' if equal else 'not equal'} to those without Holdfast")
    yield verdict.row()


def other_weights(bed: Bed) -> Iterator[Row]:
    """Other weights under the same path; the same weights under another."""
    fleet = bed.fleet
    asked = Prompt(prompt(320, 1000))
    path = make_model(bed.directory / "served", seed=5)
    spec = EngineSpec(path, fleet.kv(), prefix_caching=False)
    engine = fleet.changing(spec)
    fleet.stored(engine, [asked])
    changed = make_model(bed.directory / "changed", seed=6)
    references = fleet.references([asked], model=changed)

    other = Verdict("vllm: other weights under the same path share no block")
    make_model(path, seed=6)
    engine = fleet.changing(spec)
    counted = Counted(engine)
    other.outputs(engine.generate([asked]), references)
    other.hits_of(counted, 0)

    moved = make_model(bed.directory / "moved", seed=5)
    yield other.row()
    same = Verdict("vllm: the same weights under another path share blocks")
    references = fleet.references([asked], model=moved)
    engine = fleet.changing(EngineSpec(moved, fleet.kv(), prefix_caching=False))
    counted = Counted(engine)
    same.outputs(engine.generate([asked]), references)
    same.hits_of(counted, asked.hit_tokens)
    yield same.row()


def weights_in_place(bed: Bed) -> Iterator[Row]:
    """Weights are replaced in a running engine; nobody tells the connector."""
    fleet = bed.fleet
    asked = Prompt(prompt(330, 1000))
    first = make_model(bed.directory / "first", seed=7)
    second = make_model(bed.directory / "second", seed=8)
    references = fleet.references([asked], model=second)
    engine = fleet.changing(EngineSpec(first, fleet.kv()))
    fleet.stored(engine, [asked])
    replaced = Verdict("vllm: weights replaced in place share no block with the old ones")
    puts = len(engine.puts())
    engine.reload(second)
    counted = Counted(engine)
    replaced.outputs(engine.generate([asked]), references)
    replaced.equal("blocks loaded", counted.grown().get("load_blocks_good", 0.0), 0.0)
    yield replaced.row()
    kept = Verdict("vllm: what is stored after that is hit, and by nobody else")
    wait_for("the store", lambda: counted.grown().get("save_blocks_good", 0) >= asked.blocks, 60)
    made = engine.puts()
    kept.equal("old keys written", _keys(made[puts:]) & _keys(made[:puts]), set())
    engine.reset()
    counted = Counted(engine)
    kept.outputs(engine.generate([asked]), references)
    kept.hits_of(counted, asked.hit_tokens)
    yield kept.row()


def own_code_writes(bed: Bed) -> Iterator[Row]:
    """A trainer writes weights by calls of its own, and resets only vLLM's cache, or nothing."""
    fleet = bed.fleet
    before, *after = (Prompt(prompt(seed, 300)) for seed in (340, 341, 342))
    references = fleet.references([before, *after])
    trainer = fleet.store
    fleet.stored(trainer, [before])
    verdict = Verdict("vllm: weights that a trainer wrote reach no other engine")
    try:
        trainer.scale_norms(0.5, by="apply_model")
        trainer.reset()
        fleet.stored(trainer, after[:1])
        trainer.scale_norms(2.0, by="apply_model")
        trainer.reset()
        trainer.generate([Prompt([5, 6, 7])])
        trainer.scale_norms(0.5, by="extension")
        fleet.stored(trainer, after[1:])
    finally:
        trainer.scale_norms(2.0, by="extension")
        trainer.reset(connector=True)
    counted = Counted(fleet.load)
    verdict.outputs(fleet.load.generate([before, *after]), references)
    verdict.hits_of(counted, before.hit_tokens)
    yield verdict.row()
    back = Verdict("vllm: the first weights find their blocks again")
    counted = Counted(trainer)
    back.outputs(trainer.generate([before]), references[:1])
    back.hits_of(counted, before.hit_tokens)
    yield back.row()


def new_replica(bed: Bed) -> Iterator[Row]:
    """An engine that starts from a checkpoint, and one that was updated to it, in either order."""
    fleet = bed.fleet
    first, second, third = (make_model(bed.directory / f"v{it}", seed=it) for it in (71, 72, 73))
    one, two, three = (Prompt(prompt(seed, 300)) for seed in (350, 351, 352))
    references = [
        fleet.references([asked], model=model)
        for asked, model in ((one, first), (two, second), (three, third))
    ]
    updated = fleet.start("updated", EngineSpec(first, fleet.kv()))

    def loads(name: str, engine: VllmEngine, asked: Prompt, wanted: Sequence[Output]) -> Row:
        verdict, counted = Verdict(f"vllm: {name}"), Counted(engine)
        verdict.outputs(engine.generate([asked]), wanted)
        verdict.hits_of(counted, asked.hit_tokens)
        return verdict.row()

    fleet.stored(updated, [one])
    updated.reload(second)
    fleet.stored(updated, [two])
    replica = fleet.changing(EngineSpec(second, fleet.kv()))
    fleet.stored(replica, [Prompt(prompt(353, 100))])  # Its spaces are open now.
    yield loads("a new replica shares with an updated engine", replica, two, references[1])
    fleet.stored(fleet.changing(EngineSpec(third, fleet.kv())), [three])
    updated.reload(third)
    yield loads("an updated engine shares with an earlier replica", updated, three, references[2])
    updated.reload(first)
    yield loads("a reload of the first version finds its blocks", updated, one, references[0])
    updated.close()


def adapters(bed: Bed) -> Iterator[Row]:
    """A request computes with the adapter for which its blocks were loaded."""
    spec = bed.fleet.spec(prefix_caching=False, dtype="bfloat16")
    verdict = Verdict("vllm: an adapter overwritten after a load is not mixed in")
    verdict.all_equal(bed.drive("vllm", "vllm_adapters", spec.arguments(), env=ENVIRONMENT))
    yield verdict.row()


def _keys(puts: Sequence[Mapping[str, Any]]) -> set[tuple[str, str]]:
    """Space and key of every block that was put."""
    return {(put["space"], key) for put in puts for key in put["keys"]}


CASES = [
    Case("vllm-two-salts", "vllm", two_salts),
    Case("vllm-two-dtypes", "vllm", two_dtypes),
    Case("vllm-weights-in-place", "vllm", weights_in_place),
    Case("vllm-own-code-writes", "vllm", own_code_writes, core=True),
    Case("vllm-new-replica", "vllm", new_replica),
    Case("vllm-other-weights", "vllm", other_weights),
    Case("vllm-adapters", "vllm", adapters),
]
