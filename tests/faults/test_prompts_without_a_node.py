"""Cache spaces keep and take whole prompts while a data node is away, and its deletes hold."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np
import pytest

import holdfast
from holdfast import Status
from holdfast.engines._core.settings import EngineSettings
from holdfast.errors import InvalidArgument
from holdfast.local_cluster.waiting import wait_for
from holdfast_proto import meta_pb2 as pb
from tests.support.client.blocks import check_blocks, contents, keys, put_blocks
from tests.support.client.command_runner import runner
from tests.support.patience import PATIENT
from tests.support.shared_cluster import WAIT_S, reset, restore

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

BLOCK_BYTES, PROMPT = 4096, 200
SCHEMES = ("single", "mirror:2", "ec:3+1", "ec:2+2")


@pytest.fixture(scope="module")
def module_four(daemons) -> Iterator[holdfast.LocalCluster]:
    layout = holdfast.LocalLayout(
        data_nodes=4, arena_mib=128, flash_mib=256, down_after_ms=600_000, out_after_ms=3_600_000
    )
    with holdfast.LocalCluster(layout) as running:
        yield running


@pytest.fixture
def four(module_four: holdfast.LocalCluster) -> holdfast.LocalCluster:
    """Four data nodes with flash. One that is killed stays up in the map, and one that is stopped
    is marked down."""
    reset(module_four)
    return module_four


@pytest.fixture
def spaces(four: holdfast.LocalCluster) -> Iterator[list[holdfast.Space]]:
    with four.connect(transport="tcp", timeouts=PATIENT) as cluster:
        yield [
            cluster.space(f"s{number}", block_bytes=BLOCK_BYTES, redundancy=scheme, create=True)
            for number, scheme in enumerate(SCHEMES)
        ]


def wait_until_ready(local: holdfast.LocalCluster) -> None:
    restore(local)
    files = [it.config_path.parent / "state" / "catching-up" for it in local.data_nodes]
    wait_for("the end of all rebuilds", lambda: not any(it.exists() for it in files), WAIT_S)


@pytest.mark.parametrize("leaves", ["kill", "stop"])
def test_every_scheme_stores_whole_prompts_without_a_node(four, spaces, leaves):
    getattr(four.data_nodes[0], leaves)()
    for space in spaces:
        put_blocks(space, 0, PROMPT)
        assert space.match(keys(0, PROMPT)) == PROMPT, space.redundancy
        check_blocks(space, 0, PROMPT)
    wait_until_ready(four)
    # The client tries a node that has failed again only after a backoff.
    unused = keys(PROMPT, PROMPT)
    wait_for("the reconnect", lambda: "node_down" not in spaces[0].exists(unused).reasons, WAIT_S)
    for space in spaces:
        check_blocks(space, 0, PROMPT)
    four.data_nodes[1].stop()
    for space in spaces[1:]:
        check_blocks(space, 0, PROMPT)


def test_a_block_that_a_live_node_lacks_is_a_miss_and_no_outage(four, spaces):
    four.data_nodes[0].stop()
    for space in spaces[1:]:
        assert dict(space.exists(keys(0, PROMPT)).reasons) == {"absent": PROMPT}
    assert set(spaces[0].exists(keys(0, PROMPT)).reasons) == {"absent", "node_down"}


def test_a_node_that_returns_brings_back_no_deleted_block(four, spaces):
    away, *others = four.data_nodes
    for space in spaces:
        put_blocks(space, 0, PROMPT)
    away.stop()
    again = contents(PROMPT, PROMPT // 2, BLOCK_BYTES)
    for space in spaces:
        assert set(space.delete(keys(0, PROMPT)).statuses) <= {Status.HIT, Status.UNREACHABLE}
        with space.register(again) as region:
            assert space.put(keys(0, PROMPT // 2), region.blocks()).stored == PROMPT // 2
    for node in others:  # Their flash must remember the deletes.
        node.restart()
    four.wait_for_nodes(len(others), WAIT_S)
    wait_until_ready(four)
    for space in spaces:
        assert not any(space.exists(keys(PROMPT // 2, PROMPT // 2))), space.redundancy
        found = np.zeros_like(again)
        with space.register(found) as region:
            assert space.get(keys(0, PROMPT // 2), region.blocks()).all_hit, space.redundancy
        assert np.array_equal(found, again), space.redundancy


def wait_until_absent(space: holdfast.Space) -> None:
    absent = {"absent": PROMPT}
    wait_for("misses", lambda: dict(space.exists(keys(0, PROMPT)).reasons) == absent, WAIT_S)


@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_a_delete_that_finds_a_node_dead_or_hung_holds_once(four, spaces, fault):
    single, victim = spaces[0], four.data_nodes[0]

    def store_on_flash() -> None:
        put_blocks(single, 0, PROMPT)
        victim.restart()
        wait_until_ready(four)
        wait_for("all blocks", lambda: single.match(keys(0, PROMPT)) == PROMPT, WAIT_S)

    store_on_flash()
    getattr(victim, fault)()
    single.delete(keys(0, PROMPT), deadline=2)
    victim.kill()
    wait_until_ready(four)
    wait_until_absent(single)
    store_on_flash()  # The node reads the logs of that delete again.


def test_a_node_that_knows_of_a_delete_does_not_copy_the_block_back(four, spaces):
    away, *others = four.data_nodes
    for space in spaces:
        put_blocks(space, 0, PROMPT)
    away.stop()
    for space in spaces:
        space.delete(keys(0, PROMPT))
    for node in others:
        node.stop()
    away.start()
    four.wait_for_nodes(1, WAIT_S)
    wait_until_ready(four)
    for space in spaces:
        wait_until_absent(space)


def test_the_engines_default_survives_a_node_and_accepts_an_existing_space(four, tmp_path):
    default = EngineSettings().space_redundancy
    with four.connect(timeouts=PATIENT) as cluster:
        put_blocks(cluster.space("old", block_bytes=BLOCK_BYTES, create=True), 0, PROMPT)
        old = cluster.space("old", block_bytes=BLOCK_BYTES, redundancy=default, create=True)
        assert old.redundancy == "single"
        check_blocks(old, 0, PROMPT)

        new = cluster.space("new", block_bytes=BLOCK_BYTES, redundancy=default, create=True)
        put_blocks(new, 0, PROMPT)
        said = " ".join(runner(four, tmp_path / "context")("doctor", expect=None).output.split())
        assert "space delete old" in said and "space delete new" not in said

        four.data_nodes[0].stop()
        check_blocks(new, 0, PROMPT)
        late = cluster.space("late", block_bytes=BLOCK_BYTES, redundancy=default, create=True)
        assert (new.redundancy, late.redundancy) == ("ec:3+1", "ec:3+1")
        with pytest.raises(InvalidArgument, match="only for cache spaces"):
            cluster.space(
                "x", block_bytes=1, redundancy="auto", storage_class="durable", create=True
            )


@pytest.mark.process
def test_a_node_that_has_grown_gets_its_share_unless_its_weight_was_set():
    with holdfast.local(data_nodes=3, arena_mib=16, flash_mib=0) as local:
        local.admin.set_node_weight(3, 32)
        for node in local.data_nodes[1:]:
            config = node.config_path.read_text()
            node.config_path.write_text(config.replace("arena_mib = 16", "arena_mib = 112"))
            node.restart()

        def shares() -> list[tuple[float, float]]:
            nodes = local.admin.list_nodes().nodes
            total = sum(it.groups for it in nodes)
            up = (it for it in nodes if it.state == pb.NODE_STATE_UP)
            return [(it.weight, round(it.groups / total, 1)) for it in up]

        wait_for("the new shares", lambda: shares() == [(16, 0.1), (112, 0.7), (32, 0.2)], WAIT_S)
