"""Every block that routers were told about is withdrawn when it can no longer be loaded."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

import holdfast
from holdfast.engines.vllm.scheduler.announced import (
    BATCH_BLOCKS_MAX,
    BATCH_INTERVAL_S,
    RECHECK_AFTER_S,
    UNCONFIRMED_CHECKS_MAX,
    AnnouncedBlocks,
    BlockName,
)
from holdfast.local_cluster.waiting import wait_for
from tests.engines.vllm.vllm_stand_in import END_S, HASH_TOKENS, StandInEngine
from tests.support.engines.standing_clock import Clock


class Rig:
    """An engine with two shards, and the record of the blocks that it announced."""

    def __init__(self, engine: StandInEngine, blocks_max: int = 4_096) -> None:
        self.engine = engine
        self.clock = Clock()
        self.shards = engine.scheduler.spaces.handles()[0]
        self.record = AnnouncedBlocks(
            engine.scheduler.spaces, engine.counters, self.clock, blocks_max
        )

    def store(self, blocks: int) -> list[bytes]:
        """Stores and announces a prompt. Returns its keys, which are its blocks' names too."""
        self.engine.run("a", list(range(blocks * HASH_TOKENS)))
        keys = [key for _, part in self.engine.scheduler.take_stored() for key in part.keys]
        self.announce(keys)
        return keys

    def announce(self, keys: list[bytes]) -> None:
        """Announces blocks that follow one another."""
        for parent, key in zip([None, *keys], keys, strict=False):
            self.record.add((0, key), None if parent is None else (0, parent), key)

    def check(self, after_s: float = RECHECK_AFTER_S) -> list[BlockName]:
        """Advances the clock, and returns what the batch that is then due withdraws."""
        self.clock.now += after_s
        return self.record.take_gone() + self.finish()

    def finish(self) -> list[BlockName]:
        """Returns what the batch in flight withdraws."""
        gone: list[BlockName] = []

        def ended() -> bool:
            gone.extend(self.record.take_gone())
            return not self.record.checking

        wait_for("the end of the checks", ended, END_S)
        return gone


@pytest.fixture
def engine(reach: dict[str, Any], request: pytest.FixtureRequest) -> Iterator[StandInEngine]:
    with StandInEngine(reach, f"announced-{request.node.name}", workers=2) as running:
        running.until_open()
        yield running


def names(keys: list[bytes]) -> list[BlockName]:
    return [(0, key) for key in keys]


def test_a_block_is_withdrawn_once_when_one_of_its_shards_is_gone(engine: StandInEngine) -> None:
    rig = Rig(engine)
    keys = rig.store(6)
    assert rig.check() == []
    assert rig.shards[0].delete([keys[1]]).outcome().good.all()
    assert rig.shards[1].delete([keys[4]]).outcome().good.all()
    lookups = (
        engine.counters.total("lookup_blocks_good"),
        engine.counters.total("lookup_bad/absent"),
    )
    assert rig.check(RECHECK_AFTER_S / 2) == []
    assert rig.check(RECHECK_AFTER_S / 2) == names([keys[1], keys[4]])
    assert rig.check() == []
    assert engine.counters.total("event_blocks_removed/absent") == 2
    assert engine.counters.total("lookup_blocks_good") == lookups[0]
    assert engine.counters.total("lookup_bad/absent") == lookups[1]
    assert sorted(rig.record.take_all()) == sorted(names([keys[0], *keys[2:4], keys[5]]))
    assert rig.record.take_all() == []


def test_checks_are_made_in_bounded_batches_at_a_bounded_rate(engine: StandInEngine) -> None:
    rig = Rig(engine)
    absent = [number.to_bytes(32) for number in range(BATCH_BLOCKS_MAX + 7)]
    rig.announce(absent)
    assert rig.check() == names(absent[:BATCH_BLOCKS_MAX])
    assert rig.check(BATCH_INTERVAL_S / 2) == []
    assert rig.check(BATCH_INTERVAL_S) == names(absent[BATCH_BLOCKS_MAX:])


def test_a_block_that_is_announced_again_during_its_check_stays(engine: StandInEngine) -> None:
    rig = Rig(engine)
    rig.announce([b"again", b"gone"])
    rig.clock.now += RECHECK_AFTER_S
    assert rig.record.take_gone() == []
    rig.announce([b"again"])
    assert rig.finish() == names([b"gone"])
    assert (0, b"again") in rig.record


def test_a_full_record_gives_up_the_oldest_prompt_from_its_end(engine: StandInEngine) -> None:
    rig = Rig(engine, blocks_max=4)
    rig.announce([b"shared", b"a1", b"a2"])
    rig.record.add((0, b"b1"), (0, b"shared"), b"b1")
    assert rig.record.take_excess() == []
    rig.announce([b"c1", b"c2"])
    assert rig.record.take_excess() == names([b"a2", b"a1"])
    rig.announce([b"d1", b"d2", b"d3"])
    assert rig.record.take_excess() == names([b"b1", b"shared", b"c2"])


def test_blocks_outlast_a_short_outage_but_not_a_long_one(
    engine: StandInEngine, engine_cluster: holdfast.LocalCluster
) -> None:
    rig = Rig(engine)
    keys = rig.store(3)
    with engine_cluster.connect() as client:
        for _ in range(2):
            rig.shards[0].detach()
            for _ in range(UNCONFIRMED_CHECKS_MAX - 1):
                assert rig.check() == []
            rig.shards[0].attach(client.space(rig.shards[0].name))
            assert rig.check() == []
        rig.shards[0].detach()
    withdrawn = [rig.check() for _ in range(UNCONFIRMED_CHECKS_MAX)]
    assert withdrawn == [*[[]] * (UNCONFIRMED_CHECKS_MAX - 1), names(keys)]
    assert engine.counters.total("event_blocks_removed/unconfirmed") == 3
