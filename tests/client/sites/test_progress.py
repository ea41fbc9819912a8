"""Replication goes on over slow links, after interruptions, and between redundancies."""

import random

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.client.sites import connect_as, content, replicated, two_sites, wait_for_replica

pytestmark = pytest.mark.process
MIB = 1 << 20
DATA = random.Random(5).randbytes(16 * MIB)


def test_a_small_volume_passes_first_copies():
    with two_sites() as (group, eu, _):
        group.limit("eu", "us", 200_000)
        small, names = replicated(eu, "small", {"first": b""}), [f"large-{n}" for n in range(10)]
        for name in names:
            eu.volume(name, create=True).put("file", DATA[: 4 * MIB])
        for name in names:
            eu.sharing(name).share("us", replica=True, force=True)
        wait_for("the first copies", lambda: group.link_bytes("eu", "us") > MIB // 2, 60)
        small.put("order", DATA[:5000])
        wait_for_replica(eu.sharing("small"), "us")
        assert not any(eu.sharing(name).status().copy_at("us").has_replica for name in names)


@pytest.mark.full
@pytest.mark.parametrize("sizes", [[16 * MIB], [1000] * 8000], ids=["chunks", "rows"])
def test_a_copy_resumes_after_a_reset_and_a_restart(sizes):
    with two_sites() as (group, eu, us):
        home = eu.volume("files", create=True)
        home.batch.put({str(at): DATA[at : at + size] for at, size in enumerate(sizes)})
        group.limit("eu", "us", 500_000)
        eu.sharing("files").share("us", replica=True)
        gateway = group.clusters["us"].gateways["site"]
        for share, interrupt in ((0.4, group.proxies["us", "eu"].reset), (0.8, gateway.restart)):
            wait_for("progress", lambda n=share: group.link_bytes("eu", "us") > n * sum(sizes), 120)
            home.put(f"changed-{share}", b"x")
            interrupt()
        wait_for_replica(eu.sharing("files"), "us")
        assert group.link_bytes("eu", "us") < 1.3 * sum(sizes)
        expected = content(home)
        group.limit("eu", "us", None)
        eu.sharing("files").move_home("us")
        assert content(us.volume("files")) == expected


@pytest.mark.full
def test_data_that_replicas_of_different_redundancies_share_gets_both():
    with two_sites(data_nodes=2) as (group, eu, us):
        there = group.clusters["us"]
        there.admin.set_node_weight(2, 0)
        there.wait_for_nodes(2)
        raw = replicated(eu, "raw", {"whole": DATA[:MIB]})
        there.admin.set_node_weight(2, there.admin.list_nodes().nodes[0].weight)
        there.wait_for_nodes(2)
        prod = replicated(eu, "prod", {"own": DATA[:9000]})
        group.limit("eu", "us", 1_000_000)
        before = group.link_bytes("eu", "us")
        raw.put("partial", DATA)
        wait_for("the copy", lambda: group.link_bytes("eu", "us") > before + 2 * MIB, 60)
        eu.sharing("raw").unshare("us")
        group.limit("eu", "us", None)
        for path in ("whole", "partial"):
            prod.copy(path, path, source_volume=raw)
        eu.sharing("prod").move_home("us")
        moved = us.volume("prod")
        wait_for("the second copies", lambda: moved.info().reencoding is None, 90)
        there.data_nodes[0].kill()
        assert moved.batch.get(["whole", "partial"]) == [DATA[:MIB], DATA]


@pytest.mark.full
def test_the_space_that_an_unreachable_replica_holds_is_named_and_can_be_freed():
    with two_sites(gc_grace_s=4) as (group, eu, _):
        admin, sharing = group.clusters["eu"].admin, eu.sharing("files")
        admin.set_tenant_limits("local", storage_bytes=12 * MIB)
        home = replicated(eu, "files", {"in a snapshot": DATA[:MIB]})
        home.snapshot("one")
        home.put("in a clone", DATA[:MIB])
        home.clone("clone")
        home.batch.put({"old": DATA[: 8 * MIB], "kept": DATA[:MIB]})
        home.copy("old", "copy")
        wait_for_replica(sharing, "us")
        group.cut("us")
        home.batch.delete(["old", "copy", "in a snapshot", "in a clone"])
        with pytest.raises(holdfast.QuotaExceeded, match=r"'files' at site 'us'.*volume unshare"):
            home.put("new", DATA[: 8 * MIB])
        assert wait_for("the figure", lambda: sharing.status().copies[0].held_bytes, 60) == 8 * MIB
        sharing.unshare("us", force=True)
        wait_for("the room", lambda: admin.list_tenants()[0].account.stored_bytes == 3 * MIB, 90)


@pytest.mark.full
def test_a_tenant_with_many_volumes_gets_no_more_of_the_link():
    with two_sites() as (group, eu, _):
        for site, peer in (("us", "eu"), ("eu", "us")):
            key = group.clusters[site].admin.create_tenant("modest").api_key
            group.clusters[site].admin.sites.link("modest", peer)
        group.limit("eu", "us", 1_000_000)
        for number in range(12):
            eu.volume(f"large-{number}", create=True).put("file", DATA)
            eu.sharing(f"large-{number}").share("us", replica=True, force=True)
        with connect_as(group.clusters["eu"], key, "modest") as modest:
            modest.volume("files", create=True).put("file", DATA)
            modest.sharing("files").share("us", replica=True)
            before = group.link_bytes("eu", "us")
            wait_for_replica(modest.sharing("files"), "us")
        assert group.link_bytes("eu", "us") - before < 3 * len(DATA)
