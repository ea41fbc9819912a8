"""Durable capacity on real processes: it is shown, what cannot fit is refused, and jams end."""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Iterator
from functools import cached_property, partial

import numpy as np
import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_proto import meta_pb2 as pb
from tests.support.client.blocks import check_blocks, contents, keys
from tests.support.client.command_runner import run_with
from tests.support.datanode.process_rig import ProcessRig
from tests.support.patience import PATIENT
from tests.support.rounds import SECURE, full_only
from tests.support.shared_cluster import leads

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

# With its 32 bytes of overhead, an encrypted block also takes whole pages.
BLOCK_BYTES, BATCH = (32 << 10) - (32 if SECURE else 0), 8
FLASH_MIB = 64
WAIT_S = 90


class Filled:
    """A durable space that is filled to parts of the capacity that the nodes report."""

    def __init__(self, local: holdfast.LocalCluster, cluster: holdfast.Cluster, copies: int):
        self.local = local
        self.space = cluster.space(
            "kept", block_bytes=BLOCK_BYTES, redundancy=f"mirror:{copies}",
            storage_class="durable", create=True,
        )  # fmt: skip
        local.wait_for_nodes(len(local.data_nodes))
        self.count = 0
        """Blocks 0 to `count` - 1 were acknowledged."""

    @cached_property
    def capacity_bytes(self) -> int:
        """Of one node. It depends on the size of the stored blocks, so the first ones are put."""
        assert self.put(0)
        self.count = max(self.count, BATCH)
        self.wait_for_reports(copies=1)
        loads = [node.load for node in self.nodes() if node.load.durable_used_bytes]
        return loads[0].durable_capacity_bytes

    def nodes(self) -> list[pb.NodeInfo]:
        return list(self.local.admin.list_nodes().nodes)

    def put(self, first: int) -> bool:
        with self.space.register(contents(first, BATCH, BLOCK_BYTES)) as region:
            return self.space.put(keys(first, BATCH), region.blocks(), deadline=10).all_kept

    def fill_to(self, share: float) -> None:
        """Until one copy of all blocks is `share` of one node's capacity."""
        wanted_bytes = share * self.capacity_bytes
        while self.count * BLOCK_BYTES < wanted_bytes:
            assert self.put(self.count)
            self.count += BATCH

    def fill_up(self) -> None:
        """Until a put is not kept, and the leader knows of a full node."""
        for _ in range(len(self.nodes()) * self.capacity_bytes // (BATCH * BLOCK_BYTES)):
            if not self.put(self.count):
                break
            self.count += BATCH
        wait_for("a full node", lambda: any(node.durable_full for node in self.nodes()), WAIT_S)

    def wait_for_reports(self, copies: int) -> None:
        def is_reported() -> bool:
            used = sum(node.load.durable_used_bytes for node in self.nodes())
            return used >= copies * self.count * BLOCK_BYTES

        wait_for("heartbeats with the use", is_reported, WAIT_S)


def start(data_nodes: int, metadata_nodes: int = 1) -> holdfast.LocalCluster:
    layout = holdfast.LocalLayout(
        data_nodes, metadata_nodes, arena_mib=32, flash_mib=FLASH_MIB, down_after_ms=10_000
    )
    return holdfast.LocalCluster(layout)


def command(local: holdfast.LocalCluster, *words: str, status: int = 0) -> str:
    reach = {"HOLDFAST_ADDRESS": local.address, "HOLDFAST_SECRET": f"file:{local.secret_path}"}
    return run_with(reach, *words, expect=status).output


@pytest.mark.full
def test_status_node_list_and_doctor_show_a_cluster_that_fills_up() -> None:
    with start(2) as local, local.connect(timeouts=PATIENT) as cluster:
        assert "durable" not in command(local, "status")
        filled = Filled(local, cluster, copies=2)
        shown = command(local, "status")
        assert "durable capacity: 0 B of" in shown
        assert "warning" not in shown

        filled.fill_to(0.82)
        filled.wait_for_reports(copies=2)
        shown = command(local, "node", "list")
        assert "durable used\tdurable capacity" in shown
        assert "warning: node 2 uses 8" in shown
        assert "full" not in shown

        filled.fill_up()
        assert "is full" in command(local, "status")
        values = json.loads(command(local, "status", "--json"))["durable"]
        assert values["full_nodes"]
        assert values["capacity_bytes"] == 2 * filled.capacity_bytes
        findings = json.loads(command(local, "doctor", "--json", status=6))
        full = next(each for each in findings if "is full" in each["found"])
        assert (full["subject"], full["level"]) == ("durable capacity", "problem")
        assert "add data nodes" in full["advice"]


@pytest.mark.full
def test_a_space_whose_blocks_no_node_can_store_is_refused_by_every_leader() -> None:
    def create(name: str, block_bytes: int, redundancy: str = "mirror:2") -> None:
        with local.connect(timeouts=PATIENT) as cluster:
            space = cluster.space(
                name, block_bytes=block_bytes, redundancy=redundancy, storage_class="durable",
                create=True, force=True,
            )  # fmt: skip
            with space.register(np.ones(block_bytes, np.uint8)) as region:
                assert space.put([b"key"], region.blocks(), deadline=30).all_kept

    with start(3, metadata_nodes=3) as local:
        limit = local.admin.list_nodes().nodes[0].load.durable_block_bytes_max
        # Clients ask member 1 first, which is a follower in at least two of these rounds.
        for leader in (1, 2, 3):
            wait_for(f"leadership of member {leader}", partial(leads, local, leader), WAIT_S)
            with pytest.raises(holdfast.FailedPrecondition, match=f"{limit + 1} .* most {limit} "):
                create("large", limit + 1)
        with pytest.raises(holdfast.FailedPrecondition, match=r"chunks of .* more data shards"):
            create("large", 2 * limit, "ec:2+1")
        create("largest", limit)
        create("striped", limit + 1, "ec:2+1")


@pytest.mark.full
def test_a_small_node_that_joins_later_is_reported_and_spaces_still_open() -> None:
    layout = holdfast.LocalLayout(data_nodes=2, arena_mib=32, flash_mib=1024)
    with holdfast.LocalCluster(layout) as local, local.connect(timeouts=PATIENT) as cluster:
        create = partial(
            cluster.space, block_bytes=(1 << 20) + 1, redundancy="mirror:2",
            storage_class="durable", create=True,
        )  # fmt: skip
        create("large")
        rig = ProcessRig(local)
        rig.ready(rig.add_node("small", 'extent_mib = 1\n[flash]\npath = "f"\nsize_mib = 1024\n'))
        with pytest.raises(holdfast.FailedPrecondition, match="node 3 can store at most 1048576"):
            create("second")
        with local.connect(timeouts=PATIENT) as other:
            other.space("large", **create.keywords)
        assert "node 3 stores blocks of at most 1048576 bytes" in command(local, "node", "list")


@pytest.fixture
def four(daemons) -> Iterator[Filled]:
    """Four nodes that each store three quarters of the blocks."""
    with start(4) as local, local.connect(timeouts=PATIENT) as cluster:
        yield Filled(local, cluster, copies=3)


def test_a_drain_that_cannot_fit_is_refused_with_the_numbers(four: Filled) -> None:
    four.fill_to(1.1)
    four.wait_for_reports(copies=3)
    refusal = r"without node 1: node 2 would hold \d+\.\d MiB and can take \d+\.\d MiB.*Add a data"
    with pytest.raises(holdfast.FailedPrecondition, match=refusal):
        four.local.admin.drain_node(1)
    with pytest.raises(holdfast.FailedPrecondition, match=refusal):
        four.local.admin.set_node_weight(1, 0)
    assert all(node.state == pb.NODE_STATE_UP and node.weight for node in four.nodes())


@pytest.mark.full
@pytest.mark.parametrize("remedy", ["undrain", full_only("add a node")])
def test_a_drain_that_callers_have_jammed_can_be_ended(four: Filled, remedy: str) -> None:
    local = four.local
    four.fill_to(0.7)
    for daemon in local.data_nodes:
        os.kill(daemon.pid, signal.SIGUSR1)
    local.admin.drain_node(1)
    wait_for("the drain's moves", lambda: not four.nodes()[0].groups, WAIT_S)
    four.fill_up()
    for daemon in local.data_nodes:
        os.kill(daemon.pid, signal.SIGUSR2)
    wait_for("a jam", lambda: all(node.durable_full for node in four.nodes()[1:]), WAIT_S)
    assert four.nodes()[0].groups_to_move

    if remedy == "undrain":
        local.admin.undrain_node(1)
    else:
        more = f'weight = {four.nodes()[1].weight:.0f}\n[flash]\npath = "flash"\n'
        ProcessRig(local).add_node("empty", f"{more}size_mib = {FLASH_MIB}\n")

    def is_free() -> bool:
        return not any(node.groups_to_move or node.durable_full for node in four.nodes())

    wait_for("the end of all moves", is_free, WAIT_S)
    wait_for("a put that is kept", lambda: four.put(four.count + BATCH), WAIT_S)
    assert bool(four.nodes()[0].groups) == (remedy == "undrain")
    check_blocks(four.space, 0, four.count)
