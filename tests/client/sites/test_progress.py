"""Replication goes on over slow links, after interruptions, and between redundancies."""

import random
from time import monotonic

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast.site_link._window import Flow, Window
from tests.support.client.sites import (
    connect_as,
    content,
    replicated,
    two_sites,
    wait_for_link_to_eu,
    wait_for_replica,
)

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


@pytest.mark.full
def test_the_metadata_that_an_unreachable_replica_holds_is_named():
    with two_sites() as (group, eu, _):
        admin, files = group.clusters["eu"].admin, {str(at): DATA[:1000] for at in range(300)}
        home = replicated(eu, "files", files)
        group.cut("us")
        home.batch.delete(list(files))
        admin.set_tenant_limits("local", metadata_bytes=300_000)
        with pytest.raises(holdfast.QuotaExceeded, match=r"metadata store.*'files' at site 'us'"):
            home.put("new", b"x")
        sharing = eu.sharing("files")
        assert wait_for("the figure", lambda: sharing.status().copies[0].held_bytes, 60) == 300_000


@pytest.mark.heavy
def test_a_long_outage_loses_no_part_of_a_chunk():
    names = [f"volume-{number}" for number in range(6)]
    with two_sites() as (group, eu, _):
        for number, name in enumerate(names):
            eu.volume(name, create=True).put("file", DATA[number : number + MIB])
        group.limit("eu", "us", 250_000)
        for name in names:
            eu.sharing(name).share("us", replica=True, force=True)
        wait_for("progress", lambda: group.link_bytes("eu", "us") > 4 * MIB, 60)
        group.cut("us")
        end_s = monotonic() + 70
        wait_for("the end of the outage", lambda: monotonic() > end_s, 90)
        group.heal()
        for name in names:
            wait_for_replica(eu.sharing(name), "us")
        assert group.link_bytes("eu", "us") < 1.3 * len(names) * MIB


def test_the_window_forgets_a_speed_that_no_transfer_confirms():
    now_s = 0.0
    window, flow = Window(lambda: now_s), Flow("tenant", lambda: None)

    def call(wanted_bytes):
        nonlocal now_s
        grant = window.acquire(flow, wanted_bytes)
        now_s += 0.05
        window.note_reply(grant, grant.nbytes)
        window.release(grant)
        return grant.nbytes

    first = call(4 * MIB)
    assert {call(4 * MIB) for _ in range(20)} > {4 * MIB} == {call(4 * MIB) for _ in range(400)}
    for _ in range(400):
        call(1000)
    assert call(4 * MIB) == first < MIB // 8


@pytest.mark.full
def test_a_rotation_of_snapshots_leaves_a_promoted_replica_a_point_to_restore():
    with two_sites() as (group, eu, us):
        home, sharing = replicated(eu, "models", {"file": b"release 1"}), eu.sharing("models")
        home.snapshot("stable")
        wait_for_replica(sharing, "us")
        group.limit("eu", "us", 200_000)
        group.cut("us")
        home.put("file", DATA[:MIB])
        home.snapshot("between")
        before = group.link_bytes("eu", "us")
        group.heal()
        wait_for("the copy", lambda: group.link_bytes("eu", "us") > before + 100_000, 60)
        home.put("file", DATA)
        for name in ("stable", "between"):
            home.delete_snapshot(name)
        home.snapshot("stable")
        home.put("file", b"latest")
        position = home.info().position
        wait_for("the files", lambda: sharing.status().copy_at("us").position == position, 60)
        group.cut("us")
        wait_for_link_to_eu(group, is_up=False)
        assert us.sharing("models").status().copy_at("us").lag_changes == 1
        us.sharing("models").promote(home_is_lost=True)
        assert us.volume("models").get("file") == b"latest"
        assert [it.name for it in us.volume("models").snapshots()] == ["models@between.deleted"]
        assert us.volume("models@between.deleted").get("file") == DATA[:MIB]
