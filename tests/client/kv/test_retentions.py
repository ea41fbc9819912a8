"""Retentions are listed and released by name, give way to newer ones, and outlast restarts."""

import json
import random

import pytest

import holdfast
from holdfast import Status
from holdfast_cli.exit_codes import ExitCode
from tests.client.kv.test_sessions import BLOCK_BYTES, PROMPT_BLOCKS, Prompts, keys
from tests.support.client.command_runner import runner
from tests.support.client.workers import until
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process
SCHEMES = ["single", "mirror:2", "ec:2+1"]


@pytest.fixture(scope="module")
def three():
    with holdfast.local(3, arena_mib=16, flash_mib=0) as running:
        yield running


@pytest.fixture
def cluster(three):
    with three.connect(timeouts=PATIENT) as connected:
        yield connected
        for name in connected.spaces():
            connected.delete_space(name)


def listed(space):
    return {it.holder: it.blocks for it in space.retentions()}


def restart(local, node):
    node.restart()
    local.wait_for_nodes(len(local.data_nodes))


@pytest.mark.parametrize("redundancy", SCHEMES)
def test_another_client_lists_a_session_and_releases_it_by_name(three, cluster, redundancy):
    prompts = Prompts(cluster, redundancy=redundancy, force=True)
    prompts.put(0, 1)
    prompts.space.retain(keys(0), 3600, "agent")
    prompts.space.retain(keys(0)[:2], 0.001, "agent")
    prompts.space.retain(keys(1)[:5], 60)
    prompts.put(*range(2, 40))
    assert prompts.is_intact(0)
    with three.connect(timeouts=PATIENT) as other:
        space = other.space("kv")
        unnamed, agent = space.retentions()
        assert (unnamed.holder, unnamed.blocks) == ("", 5)
        assert (agent.space, agent.holder, agent.blocks) == ("kv", "agent", PROMPT_BLOCKS)
        overhead = {"single": 1, "mirror:2": 2, "ec:2+1": 1.5}[redundancy]
        assert agent.memory_bytes == pytest.approx(overhead * PROMPT_BLOCKS * BLOCK_BYTES, rel=0.01)
        assert 3000 < agent.expires_in_s <= 3600
        assert space.release_all("agent").blocks == PROMPT_BLOCKS
        assert space.release_all("agent") is None
        assert listed(space) == {"": 5}
    prompts.put(*range(40, 80))
    assert prompts.space.exists(keys(0)).count == 0
    assert prompts.space.match(keys(1)) == 5


@pytest.mark.parametrize("redundancy", SCHEMES)
def test_new_sessions_displace_idle_ones_and_a_long_one_is_told_of_the_limit(cluster, redundancy):
    prompts = Prompts(cluster, redundancy=redundancy, force=True)
    space = prompts.space
    for number in range(20):
        prompts.put(number)
        assert space.retain(keys(number), 3600 - number, str(number)).pinned == PROMPT_BLOCKS
        assert space.retain(keys(0), 3600, "0").pinned == PROMPT_BLOCKS
    prompts.put(*range(20, 60))
    assert [prompts.is_intact(it) for it in (0, 1, 18, 19)] == [True, False, True, True]
    for number in range(60, 80):
        prompts.put(number)
        result = space.retain([*keys(number), b"absent"], 60, "long")
    assert result.full == result.reasons["retention_limit"] == PROMPT_BLOCKS
    assert result.status(PROMPT_BLOCKS) is Status.MISS
    assert list(listed(space)) == ["long"]
    assert prompts.is_intact(60)


def test_a_listing_has_every_holder_once_across_pages():
    holders = [f"{number:04}" for number in range(2400)] + ["long " * 1000, "odd \ud800\0"]
    many = [b"%d" % number for number in range(2000)]
    with holdfast.local(2, arena_mib=256, flash_mib=0) as local, local.connect() as roomy:
        space = roomy.space("tiny", block_bytes=64, create=True)
        with space.allocate(64 * len(many)) as region:
            assert space.put(many, region.blocks(), deadline=60).all_kept
        draw = random.Random(1)
        for holder in holders:
            space.retain(draw.sample(many, 2), 600, holder, deadline=60)
        found = space.retentions(deadline=60)
        assert {it.blocks for it in found} == {2}
        assert [it.holder[:64] for it in found] == sorted(it[:64] for it in holders)
        assert space.release_all("long " * 1000, deadline=60).blocks == 2


def test_listing_needs_the_right_to_read_and_releasing_the_right_to_write(three, cluster):
    prompts = Prompts(cluster)
    prompts.put(0)
    prompts.space.retain(keys(0), 60, "agent")
    key = cluster.keys.create(spaces=["kv"], actions=["read"]).token
    with holdfast.connect(three.address, tenant=three.tenant, key=key, timeouts=PATIENT) as reader:
        with pytest.raises(holdfast.PermissionDenied, match="right to write"):
            reader.space("kv").release_all("agent")
        assert listed(reader.space("kv")) == {"agent": PROMPT_BLOCKS}


def test_the_commands_list_and_release_a_session_in_all_spaces(three, cluster, tmp_path):
    for name in ("rank-0", "rank-1"):
        space = cluster.space(name, block_bytes=BLOCK_BYTES, create=True)
        with space.allocate(PROMPT_BLOCKS * BLOCK_BYTES) as region:
            space.put(keys(0), region.blocks())
        space.retain(keys(0), 600, "agent-17")
    run = runner(three, tmp_path / "context.toml")
    rows = [line.split("\t")[:4] for line in run("kv", "sessions").stdout.splitlines()[-2:]]
    assert rows == [["agent-17", f"rank-{rank}", "32", "2.0 MiB"] for rank in (0, 1)]
    (one,) = json.loads(run("kv", "sessions", "--space", "rank-1", "--json").stdout)
    assert (one["holder"], one["space"], one["blocks"]) == ("agent-17", "rank-1", 32)
    assert "64 blocks in 2 spaces" in run("kv", "release", "agent-17").stderr
    run("kv", "release", "agent-17", expect=ExitCode.NOT_FOUND)
    run("kv", "sessions", "--space", "absent", expect=ExitCode.NOT_FOUND)


def test_a_retention_comes_back_from_flash_and_its_file_is_encrypted():
    with holdfast.local(arena_mib=16, flash_mib=128, encryption=True) as local:
        (node,) = local.data_nodes
        file = node.config_path.parent / "state" / "retentions"
        with local.connect(timeouts=PATIENT) as cluster:
            prompts = Prompts(cluster)
            prompts.put(0, 1)
            prompts.space.retain(keys(0), 3600, "agent")
            restart(local, node)
            until("the pins", lambda: prompts.space.exists(keys(0)).count == PROMPT_BLOCKS)
            until("the pins", lambda: listed(prompts.space) == {"agent": PROMPT_BLOCKS})
            assert b"rows" not in file.read_bytes()
            prompts.put(*range(2, 20))
            assert all(it.pinned for it in prompts.space.stat(keys(0)).blocks)
            assert prompts.is_intact(0)
            node.stop()
            with pytest.raises(holdfast.Unavailable):
                prompts.space.retentions()
            file.write_bytes(b"damaged")
            restart(local, node)
            until("the node", lambda: prompts.is_intact(0))
            assert listed(prompts.space) == {}


@pytest.mark.slow
@pytest.mark.parametrize("redundancy", ["ec:2+1", pytest.param("mirror:2", marks=pytest.mark.full)])
def test_without_flash_a_session_outlasts_a_rolling_restart_and_a_release_holds(redundancy):
    with holdfast.local(3, arena_mib=16, flash_mib=0) as local:
        with local.connect(timeouts=PATIENT) as cluster:
            prompts = Prompts(cluster, redundancy=redundancy, force=True)
            space, (first, *others) = prompts.space, local.data_nodes
            prompts.put(0, 1, 2)
            space.retain(keys(0), 3600, "kept")
            space.retain(keys(1), 3600, "released")
            first.stop()
            assert space.release_all("released") is not None
            assert space.retain(keys(2), 3600, "meanwhile").pinned == PROMPT_BLOCKS
            assert set(listed(space)) == {"kept", "meanwhile"}
            for node in (first, *others):
                restart(local, node)
                until("the rebuild", lambda: listed(space).get("kept") == PROMPT_BLOCKS)
                assert "released" not in listed(space)
            prompts.put(*range(3, 60))
            assert [prompts.is_intact(it) for it in (0, 1)] == [True, False]
