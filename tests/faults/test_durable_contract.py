"""The contract of durable spaces on real daemons, one scenario for each way that it can break."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import numpy as np
import pytest

import holdfast
from holdfast import Status
from holdfast.local_cluster.waiting import wait_for
from holdfast_native import crc32c
from holdfast_proto import meta_pb2 as pb
from tests.support.client.blocks import Bytes, contents, keys
from tests.support.patience import PATIENT
from tests.support.rounds import SECURE, full_only, rounds

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

COUNT, BLOCK_BYTES, WAIT_S = 40, 20_000, 90
KEYS = keys(0, COUNT)
FIRST, SECOND = contents(0, COUNT, BLOCK_BYTES), contents(COUNT, COUNT, BLOCK_BYTES)


class Bed:
    """Three data nodes, so that each is an owner of every key."""

    def __init__(self, local: holdfast.LocalCluster, cluster: holdfast.Cluster) -> None:
        self.local, self.cluster = local, cluster
        self._running = {0, 1, 2}

    def space(self, redundancy: str, quorum: int, size: int = BLOCK_BYTES) -> holdfast.Space:
        space = self.cluster.space(
            "kept", block_bytes=size, redundancy=redundancy, storage_class="durable",
            write_quorum=quorum, create=True, force=True,
        )  # fmt: skip
        self.heal()
        return space

    def run_only(self, *wanted: int) -> None:
        """Kills the other nodes first, so that those which return cannot learn from them."""
        for index in self._running - set(wanted):
            self.local.data_nodes[index].kill()
        for index in set(wanted) - self._running:
            self.local.data_nodes[index].start()
        self._running = set(wanted)

        def is_so() -> bool:
            up = [node.id - 1 for node in self.nodes() if node.state == pb.NODE_STATE_UP]
            return set(up) == self._running

        wait_for(f"nodes {wanted} alone", is_so, WAIT_S)
        epoch = self.local.admin.list_nodes().epoch
        wait_for("the client's map", lambda: self.cluster.epoch >= epoch, WAIT_S)

    def nodes(self) -> list[pb.NodeInfo]:
        return list(self.local.admin.list_nodes().nodes)

    def heal(self, blocks: int | None = None) -> None:
        """Runs all nodes, until each has so many blocks."""
        self.run_only(0, 1, 2)
        self.local.wait_for_nodes(3)

        def is_whole(node: pb.NodeInfo) -> bool:
            is_idle = not (node.groups_to_move or node.load.chunks_to_rebuild)
            return is_idle and blocks in (None, node.load.blocks)

        wait_for("repair", lambda: all(map(is_whole, self.nodes())), WAIT_S)


@contextmanager
def started(flash_mib: int = 64, down_after_ms: int = 2_000) -> Iterator[Bed]:
    layout = holdfast.LocalLayout(
        3, 1, arena_mib=32, flash_mib=flash_mib, down_after_ms=down_after_ms
    )
    with holdfast.LocalCluster(layout) as local, local.connect(timeouts=PATIENT) as cluster:
        yield Bed(local, cluster)


@pytest.fixture(scope="module")
def shared(daemons) -> Iterator[Bed]:
    with started() as running:
        yield running


@pytest.fixture
def bed(shared: Bed) -> Iterator[Bed]:
    yield shared
    shared.cluster.delete_space("kept")
    shared.heal(blocks=0)


def put(space: holdfast.Space, blocks: Bytes, first: int = 0) -> set[int]:
    with space.register(blocks) as region:
        return set(space.put(keys(first, len(blocks)), region.blocks()).raw)


def get(space: holdfast.Space, expected: Bytes | None = None) -> set[int]:
    """The statuses; hits must have the expected bytes."""
    target = np.zeros((COUNT, space.block_bytes), np.uint8)
    with space.register(target) as region:
        result = space.get(KEYS, region.blocks())
    if result.hits:
        assert expected is not None
        assert np.array_equal(target[result.hit_mask], expected[result.hit_mask])
    return set(result.raw)


@pytest.mark.parametrize(("redundancy", "quorum"), [full_only("mirror:3", 3), ("ec:2+1", 3)])
def test_a_put_outlives_a_delete_that_missed_a_node(bed: Bed, redundancy: str, quorum: int) -> None:
    space = bed.space(redundancy, quorum)
    assert put(space, FIRST) == {Status.STORED}
    bed.run_only(0, 1)
    assert set(space.delete(KEYS).raw) == {Status.UNREACHABLE}
    bed.run_only(2)
    bed.run_only(0, 1, 2)
    assert put(space, FIRST) == {Status.STORED}
    bed.heal(blocks=COUNT)
    bed.run_only(1, 2)
    assert get(space, FIRST) == {Status.HIT}


def test_a_returning_node_applies_missed_deletes_before_it_is_up(bed: Bed) -> None:
    space = bed.space("mirror:3", 3)
    assert put(space, FIRST) == {Status.STORED}
    bed.run_only(0, 1)
    space.delete(KEYS)
    bed.run_only(0, 1, 2)
    bed.run_only(2)
    assert get(space) == {Status.MISS}


def test_a_node_that_missed_writes_never_serves_its_old_bytes(bed: Bed) -> None:
    space = bed.space("mirror:3", 2)
    assert put(space, FIRST) == {Status.STORED}
    bed.run_only(0, 1)
    assert set(space.delete(KEYS).raw) == {Status.HIT}
    assert put(space, SECOND) == {Status.STORED}
    bed.run_only(2)
    assert get(space) == {Status.UNREACHABLE}
    bed.run_only(1, 2)
    assert get(space, SECOND) == {Status.HIT}
    assert put(space, FIRST) == {Status.REFUSED}


@pytest.mark.full
@pytest.mark.parametrize("quorum", [full_only(1), 2])
def test_a_mirror_is_read_from_the_one_node_that_never_went_away(quorum: int) -> None:
    # A cluster of its own, because other tests restart that node; and leases that outlast a stall.
    with started(down_after_ms=6_000) as bed:
        space = bed.space("mirror:3", quorum)
        assert put(space, FIRST) == {Status.STORED}
        bed.run_only(0)
        assert get(space, FIRST) == {Status.HIT}
        assert put(space, SECOND, COUNT) == {Status.STORED if quorum == 1 else Status.UNKNOWN}


@pytest.mark.parametrize(("redundancy", "quorum"), [("mirror:3", 2), ("ec:2+1", 3)])
def test_other_bytes_are_refused_even_with_the_same_checksum(
    bed: Bed, redundancy: str, quorum: int
) -> None:
    space = bed.space(redundancy, quorum)
    one, other = FIRST.copy(), SECOND.copy()
    for block in (*one, *other):
        block[-4:] = np.frombuffer(crc32c(block[:-4].tobytes()).to_bytes(4, "little"), np.uint8)
    assert crc32c(one[0].tobytes()) == crc32c(other[0].tobytes())
    assert put(space, one) == {Status.STORED}
    assert put(space, other) == {Status.REFUSED}
    assert put(space, one) == {Status.PRESENT}
    assert get(space, one) == {Status.HIT}


@pytest.mark.parametrize(("redundancy", "quorum"), [("mirror:3", 2), ("ec:2+1", 3)])
def test_of_two_racing_writers_exactly_one_wins(bed: Bed, redundancy: str, quorum: int) -> None:
    space = bed.space(redundancy, quorum)

    def kept(own: holdfast.Space, blocks: Bytes) -> Bytes:
        with own.register(blocks) as region:
            result = own.put(KEYS, region.blocks())
        assert result.kept + result.refused == COUNT, result
        return np.asarray(~result.mask_of(Status.REFUSED), np.uint8)

    with bed.local.connect(timeouts=PATIENT) as second, ThreadPoolExecutor(2) as threads:
        for _ in range(rounds(10, 30)):
            one, other = threads.map(kept, (space, second.space("kept")), (FIRST, SECOND))
            assert np.all(one + other == 1)
            assert get(space, np.where(one[:, None], FIRST, SECOND)) == {Status.HIT}
            assert set(space.delete(KEYS).raw) == {Status.HIT}


def test_damage_that_a_reader_finds_has_all_of_the_disk_checked_and_rebuilt() -> None:
    with started() as bed:
        space = bed.space("ec:2+1", 3)
        assert put(space, FIRST) == {Status.STORED}
        bed.local.data_nodes[0].stop()
        with (bed.local.data_nodes[0].config_path.parent / "flash").open("r+b") as flash:
            image = flash.read()
            pages = [at for at in range(0, len(image), 4096) if len(set(image[at : at + 64])) > 48]
            for offset in pages:
                os.pwrite(flash.fileno(), bytes([image[offset + 100] ^ 1]), offset + 100)
        bed.local.data_nodes[0].start()
        bed.heal(blocks=COUNT)
        assert get(space, FIRST) == {Status.HIT}

        # Its parity chunks were damaged too, and no reader asks for those.
        def is_rebuilt() -> bool:
            log = bed.local.data_nodes[0].log_path.read_text()
            lines = [json.loads(line) for line in log.splitlines() if "chunks rebuilt" in line]
            return sum(int(line["chunks"]) for line in lines) == COUNT

        wait_for("every damaged chunk's rebuild", is_rebuilt, WAIT_S)
        bed.run_only(0, 1)
        assert get(space, FIRST) == {Status.HIT}


def test_a_full_cluster_says_so_and_stores_nothing_in_part(bed: Bed) -> None:
    space = bed.space("mirror:3", 3, size=256 << 10)
    blocks = np.ones((400, space.block_bytes), np.uint8)
    with space.register(blocks) as region:
        result = space.put(keys(0, len(blocks)), region.blocks())
    assert result.full and result.stored + result.full == len(blocks), result
    assert any("durable blocks hold" in text for text in bed.cluster.node_errors().values())
    bed.heal(blocks=result.stored)
    assert put(space, blocks[:1]) == {Status.PRESENT}
    assert set(space.delete(KEYS).raw) == {Status.HIT}
    assert put(space, blocks[:COUNT], 1_000) == {Status.STORED}


def test_one_large_put_cannot_take_a_tenant_past_its_limit() -> None:
    with started() as bed:
        key = bed.local.admin.create_tenant("small", 4 << 20).api_key
        with holdfast.connect(bed.local.address, tenant="small", key=key, timeouts=PATIENT) as own:
            bed.cluster = own
            # With its 32 bytes of overhead, an encrypted block also takes whole pages.
            space = bed.space("mirror:2", 2, size=(64 << 10) - (32 if SECURE else 0))
            blocks = np.ones((300, space.block_bytes), np.uint8)
            with space.register(blocks) as region:
                result = space.put(keys(0, len(blocks)), region.blocks())
            assert result.stored >= 64 and result.stored + result.refused == len(blocks), result
            assert space.exists(keys(0, len(blocks))).count == result.stored
            assert result.stored * 2 <= 3 * 64
