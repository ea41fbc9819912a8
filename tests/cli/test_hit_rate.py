"""There is one hit rate: the usable share of the prompts' blocks, counted once for a request."""

import asyncio
import json
import math

import pytest

import holdfast
from holdfast._meta.metadata_methods import COUNT_PROMPTS
from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.exit_codes import ExitCode
from holdfast_proto.cache_pb2 import CountPromptsRequest, PromptCounts
from tests.support.client.command_runner import runner
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process
BLOCK_BYTES = 4096
KEYS = [b"%d" % number for number in range(32)]


@pytest.fixture
def connect(local):
    """Connects as a new tenant of the shared cluster."""
    clusters = []

    def as_tenant(name):
        key = local.admin.create_tenant(name).api_key
        clusters.append(holdfast.connect(local.address, tenant=name, key=key, timeouts=PATIENT))
        return clusters[-1]

    yield as_tenant
    for cluster in clusters:
        name = cluster.tenant
        cluster.close()
        local.admin.delete_tenant(name, with_data=True)


def open_space(cluster, name="model", **settings):
    return cluster.space(name, block_bytes=BLOCK_BYTES, create=True, **settings)


def serve(space, keys, ranks=1):
    """Serves a prompt as an engine does, and returns its usable blocks."""
    found = space.match(keys)
    with space.allocate(len(keys) * BLOCK_BYTES) as region:
        for _ in range(ranks):
            space.get(keys[:found], region.blocks(indices=range(found)))
        space.put(keys[found:], region.blocks(indices=range(len(keys) - found)), found)
    return found


def counts(traffic):
    return pytest.approx((traffic.hit_blocks, traffic.prompt_blocks), rel=0.02)


def report_as(cluster, number, **values):
    """Sends counts that the library would not."""
    request = CountPromptsRequest(spaces={number: PromptCounts(**values)})
    cluster._live().metadata.call(COUNT_PROMPTS, request, 60)


@pytest.mark.parametrize("redundancy", ["single", "mirror:2", "ec:2+1"])
def test_neither_ranks_nor_redundancy_nor_blocks_behind_a_gap_count(connect, redundancy):
    cluster = connect("ranks")
    space = open_space(cluster, redundancy=redundancy)
    assert [serve(space, KEYS, ranks=8) for _ in range(2)] == [0, 32]
    space.delete(KEYS[8:9])
    assert space.futures.match(KEYS, prefetch=False).result() == 8
    assert asyncio.run(space.aio.match(KEYS)) == 8
    assert space.exists(KEYS).count == space.touch(KEYS).count == 31
    report = cluster.cache_report()
    assert counts(report.traffic) == counts(report.spaces["model"]).expected == (48, 128)
    assert report.traffic.hit_rate == pytest.approx(0.375, abs=0.003)


def test_every_command_shows_it_after_a_node_a_client_and_the_leader_have_gone(daemons, tmp_path):
    layout = holdfast.LocalLayout(data_nodes=2, metadata_nodes=3, arena_mib=32)
    with holdfast.LocalCluster(layout) as local:
        assert not local.admin.status().HasField("hit_rate")
        with local.connect(timeouts=PATIENT) as cluster:
            space = open_space(cluster)
            hits = serve(space, KEYS, ranks=8) + serve(space, KEYS, ranks=8)
            # The counts arrive without any further call.
            wait_for("a hit rate", lambda: local.admin.status().hit_rate > 0.49, 60)
            local.data_nodes[0].kill()
            hits += space.match(KEYS) + space.match(KEYS)
        local.leader().kill()
        run = runner(local, tmp_path / "context.toml")
        wait_for("a new leader", lambda: local.admin.status().HasField("hit_rate"), 60)
        status = json.loads(run("status", "--json", expect=ExitCode.UNHEALTHY).stdout)
        top = json.loads(run("top", "--json").stdout)
        curve = json.loads(run("space", "curve", "--json").stdout)
    shown = (
        status,
        top["total"],
        top["tenants"]["local"],
        curve["traffic"],
        curve["spaces"]["model"],
    )
    assert 32 <= hits < 96
    assert [it["hit_rate"] for it in shown] == pytest.approx([hits / 128] * 5, abs=0.003)


def test_a_tenant_cannot_make_up_the_hit_rate_of_others_or_of_the_cluster(local, connect):
    honest, forger = connect("honest"), connect("forger")
    space, forged = open_space(honest), open_space(forger)
    for prompt in range(100):
        assert space.match([b"%d %d" % (prompt, block) for block in range(1000)]) == 0
    report_as(forger, space.number, prompt_blocks=1e9, hit_blocks=1e9)
    assert not forger.cache_report().traffic.HasField("hit_rate")
    report_as(forger, forged.number, prompt_blocks=2**53, hit_blocks=2**53)
    assert forger.cache_report().traffic.hit_rate == 1
    assert counts(honest.cache_report().traffic) == (0, 100_000)
    wait_for("the nodes' counts", lambda: local.admin.status().hit_rate < 0.02, 60)


def test_impossible_counts_are_refused(connect):
    cluster = connect("wrong")
    space = open_space(cluster)
    for blocks, hits in (1, 2), (-1, 0), (1, -1), (math.nan, 0), (1, math.nan), (math.inf, 1):
        with pytest.raises(holdfast.InvalidArgument, match="blocks"):
            space.count_prompt(blocks, hits)
        with pytest.raises(holdfast.InvalidArgument, match="cannot have"):
            report_as(cluster, space.number, prompt_blocks=blocks, hit_blocks=hits)
    assert not cluster.cache_report().traffic.HasField("hit_rate")


def test_a_deleted_space_takes_nothing_from_the_counts_of_another(connect):
    cluster = connect("deleting")
    gone, kept = open_space(cluster, "gone"), open_space(cluster, "kept")
    gone.count_prompt(0, 0)
    kept.count_prompt(10, 4)
    cluster.delete_space("gone")
    open_space(cluster, "gone")
    report = cluster.cache_report()
    assert counts(report.traffic) == (4, 10) and not report.spaces["gone"].HasField("hit_rate")
