"""Durable spaces on real daemons: kill -9 of any two of seven data nodes costs nothing stored.

A failure prints its seed. HOLDFAST_SEED=seed replays that round, and HOLDFAST_ROUNDS=count sets the
number of rounds.
"""

from __future__ import annotations

import os
import random
import threading
from collections.abc import Iterator

import numpy as np
import pytest

import holdfast
from holdfast import Status
from holdfast.local_cluster.waiting import wait_for
from tests.support.client.blocks import check_blocks, contents, keys
from tests.support.patience import PATIENT
from tests.support.rounds import draw_seed, rounds

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

NODES, BLOCK_BYTES, BATCH = 7, 70_000, 8
ROUNDS = int(os.environ.get("HOLDFAST_ROUNDS", rounds(1, 4)))
BATCHES_MAX = 12
"""Batches that are stored before two nodes are killed, at most."""


@pytest.fixture(scope="module")
def seven(daemons) -> Iterator[holdfast.LocalCluster]:
    layout = holdfast.LocalLayout(
        data_nodes=NODES,
        arena_mib=32,
        flash_mib=256,
        down_after_ms=5_000,
        out_after_ms=3_600_000,
    )
    with holdfast.LocalCluster(layout) as running:
        yield running


class Writer(threading.Thread):
    """Puts batches until it is stopped; remembers which ones were stored."""

    def __init__(self, space: holdfast.Space, first: int) -> None:
        super().__init__(daemon=True)
        self._space = space
        self._first = first
        self._ending = threading.Event()
        self.stored: list[int] = []

    def run(self) -> None:
        start = self._first
        while not self._ending.is_set():
            source = contents(start, BATCH, self._space.block_bytes)
            with self._space.register(source) as region:
                result = self._space.put(keys(start, BATCH), region.blocks(), deadline=3)
            if set(result.raw) <= {Status.STORED, Status.PRESENT}:
                self.stored.append(start)
            start += BATCH

    def end(self) -> list[int]:
        self._ending.set()
        self.join(60)
        assert not self.is_alive()
        return self.stored


@pytest.mark.parametrize("round_number", range(ROUNDS))
def test_stored_blocks_outlive_kill_9_of_any_two_nodes(
    seven: holdfast.LocalCluster, round_number: int
) -> None:
    seed = draw_seed(round_number)
    print(f"HOLDFAST_SEED={seed}")
    draw = random.Random(seed)
    with seven.connect(timeouts=PATIENT) as cluster:
        space = cluster.space(
            f"durable-{round_number}", block_bytes=BLOCK_BYTES, redundancy="ec:4+2",
            storage_class="durable", create=True,
        )  # fmt: skip
        assert (space.storage_class, space.write_quorum) == ("durable", 6)
        writer = Writer(space, first=0)
        writer.start()
        wanted = draw.randint(1, BATCHES_MAX)
        wait_for("stored blocks", lambda: len(writer.stored) >= wanted, 120)
        victims = draw.sample(seven.data_nodes, 2)
        for victim in victims:
            victim.kill()
        stored = writer.end()
        for start in stored:
            check_blocks(space, start, BATCH)
        # The others lose their memory, too: what is left is what lies on flash.
        for daemon in seven.data_nodes:
            daemon.kill()
        for daemon in seven.data_nodes:
            daemon.start()
        seven.wait_for_nodes(NODES)
        wait_for("the nodes' return", lambda: all_there(space, stored), 120)
        for start in stored:
            check_blocks(space, start, BATCH)
        cluster.delete_space(space.name)


def all_there(space: holdfast.Space, stored: list[int]) -> bool:
    return all(bool(np.all(space.exists(keys(start, BATCH)))) for start in stored)


def test_blocks_can_be_put_while_an_owner_is_down(seven: holdfast.LocalCluster) -> None:
    with seven.connect(timeouts=PATIENT) as cluster:
        space = cluster.space(
            "five", block_bytes=BLOCK_BYTES, redundancy="ec:4+2", storage_class="durable",
            write_quorum=5, create=True,
        )  # fmt: skip
        seven.data_nodes[2].kill()
        source = contents(0, BATCH, BLOCK_BYTES)
        with space.register(source) as region:
            result = space.put(keys(0, BATCH), region.blocks(), deadline=20)
        assert result.all_kept, result.reasons
        check_blocks(space, 0, BATCH)
        seven.data_nodes[2].start()
        seven.wait_for_nodes(NODES)
        cluster.delete_space("five")


def test_a_drained_node_leaves_nothing_behind_that_others_lack(
    seven: holdfast.LocalCluster,
) -> None:
    """The last test: the cluster is not whole after it."""
    with seven.connect(timeouts=PATIENT) as cluster:
        space = cluster.space(
            "moved", block_bytes=BLOCK_BYTES, redundancy="ec:4+2", storage_class="durable",
            create=True,
        )  # fmt: skip
        source = contents(0, 10 * BATCH, BLOCK_BYTES)
        with space.register(source) as region:
            result = space.put(keys(0, 10 * BATCH), region.blocks(), deadline=30)
        assert result.all_kept, result.reasons
        seven.admin.drain_node(1)
        wait_for("its blocks' move", lambda: is_empty(seven, 1), 120)
        for daemon in seven.data_nodes[:3]:
            daemon.kill()
        wait_for("word of the losses", lambda: all_there(space, [0]), 120)
        check_blocks(space, 0, 10 * BATCH)


def is_empty(local: holdfast.LocalCluster, node: int) -> bool:
    (found,) = (each for each in local.admin.list_nodes().nodes if each.id == node)
    return found.groups == 0 and found.groups_to_move == 0
