"""Whatever a reader can see reaches the other sites, also without an entry in the change log."""

import pyarrow as pa
import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.tables import Warehouse
from holdfast_metanode.state import tables
from holdfast_proto import command_pb2 as records
from holdfast_proto import sites_pb2 as pb
from tests.support.client.sites import (
    HASTY,
    exchange_directories,
    expect_unavailable,
    replicated,
    wait_for_lease,
    wait_for_replica,
)
from tests.support.volumes.in_process import InProcess

DATA = bytes(range(256)) * 1000


class Home:
    """The state machine of a site, whose versioned volume has a replica at `us`."""

    def __init__(self):
        cluster = InProcess()
        self.rig, self.id, self.has = cluster.rig, 0, pb.BeginExport()
        self.volume = cluster.volume("files", create=True)
        self.volume.objects.configure(versioning="enabled")
        self.apply(init=pb.LocalSite(info=pb.SiteInfo(name="eu", tag=1, certificate=b"eu")))
        self.apply(add_peer=pb.AddPeer(info=pb.SiteInfo(name="us", tag=2, certificate=b"us")))
        self.apply(link_tenant=pb.SiteRequest(name="us", tenant="t"))
        self.apply(share=pb.SharingRequest(name="files", site="us", replica=True))
        self.id = int.from_bytes(next(iter(cluster.rows(tables.SHARED_VOLUMES)))[-8:])

    def apply(self, **fields):
        command = pb.SiteCommand(tenant_number=1, volume=self.id, site="us", **fields)
        return self.rig.apply(change_sites=command).site

    def copy(self):
        """Returns the next round, which the replica then has."""
        started = self.apply(begin_export=self.has, point=self.has.point + 1).round
        self.has.point = started.point or self.has.point
        self.has.snapshots.extend([started.record.id] if started.record.snapshot else [])
        return started

    def versions(self):
        return len(self.volume.objects.list_page(versions=True).objects)


def test_the_archiving_of_a_tree_waits_for_leases_and_is_replicated():
    home = Home()
    home.volume.batch.put({f"runs/{number}": b"x" for number in range(1500)})
    home.volume.delete("runs", recursive=True)
    assert home.copy().point and not home.copy().point
    home.rig.now_ms += 3000
    lease, before = home.apply(grant_lease=b"holder").lease, home.versions()
    with pytest.raises(holdfast.FailedPrecondition, match="still holds a read lease"):
        home.rig.apply(collect_garbage=records.CollectGarbage())
    assert home.versions() == before
    home.apply(release_leases=pb.Serials(serials=[lease]))
    home.rig.now_ms += 3000
    home.rig.apply(collect_garbage=records.CollectGarbage())
    assert home.versions() > before
    assert not home.apply(grant_lease=b"holder").lease
    assert home.copy().point


def test_frequent_snapshots_do_not_keep_the_volume_itself_back():
    home, copied = Home(), []
    for number in range(4):
        home.volume.put("file", bytes([number]))
        home.volume.snapshot(f"s{number}")
        copied.append(home.copy().record.snapshot)
    assert copied == ["s0", "", "s1", "s2"]


def test_changes_without_a_log_entry_show_as_lag(sites, shared):
    objects = shared.home.objects
    objects.configure(versioning="enabled")
    old, oldest = (objects.put("file", data).version for data in (b"0", b"1"))
    objects.put("file", b"2")
    shared.sharing.share("us", replica=True)
    for change in (
        lambda: objects.set_attributes("file", old, tags={"hold": "legal"}),
        lambda: objects.delete("file", oldest),
        lambda: shared.home.snapshot("one"),
        lambda: shared.home.delete_snapshot("one"),
        lambda: objects.configure(lifecycle=[holdfast.LifecycleRule(expire_after_ms=10**12)]),
    ):
        wait_for_replica(shared.sharing, "us")
        sites.cut("us", "eu")
        change()
        assert shared.sharing.status().copy_at("us").lag_changes == 1
        wait_for("the age of the lag", lambda: shared.sharing.status().copy_at("us").lag_s, 60)
        sites.heal()
    wait_for_replica(shared.sharing, "us")


def test_a_suspended_tenant_is_refused_at_the_other_site(sites, clients, linked_tenant):
    (tenant, eu, us), admin = linked_tenant, sites.clusters["eu"].admin
    replicated(eu, "files", {"file": DATA}).snapshot("one")
    away, snapshot = us.volume("files"), us.volume("files@one")
    wait_for_lease(sites, lambda: away.stat("file"))
    with away.open("file") as opened:
        admin.suspend_tenant(tenant)
        exchange_directories(clients["eu"], "us")
        for read in (opened.read, lambda: away.stat("file"), lambda: snapshot.get("file")):
            with pytest.raises(holdfast.PermissionDenied, match="suspended"):
                read()
    us.volume("own", create=True).put("file", DATA)
    admin.resume_tenant(tenant)
    exchange_directories(clients["eu"], "us")
    assert away.get("file") == DATA


def test_a_cut_off_site_serves_no_deleted_snapshot_and_lists_its_own_tables(sites, clients, shared):
    own = Warehouse(clients["us"].volume(f"{shared.name}-own", create=True))
    own.create_namespace("db")
    own.create_table(("db", "local"), pa.schema([("n", pa.int64())]))
    shared.sharing.share("ap", replica=True)
    shared.home.put("weights", b"release 1")
    for name in ("stable", "withdrawn", "kept"):
        shared.home.snapshot(name)
        for site in ("us", "ap"):
            assert clients[site].volume(f"{shared.name}@{name}").get("weights") == b"release 1"
    opened = clients["us"].volume(f"{shared.name}@withdrawn")
    shared.home.put("weights", b"release 2")
    shared.home.delete_snapshot("withdrawn")
    shared.home.delete_snapshot("stable")
    shared.home.snapshot("stable")
    wait_for_replica(shared.sharing, "ap")
    exchange_directories(clients["eu"], "us")
    sites.cut("eu")

    assert "local" in clients["us"].sql("SHOW TABLES")["table_name"].to_pylist()
    assert clients["us"].sharing(shared.name).status().is_cut_off
    assert clients["ap"].volume(f"{shared.name}@stable").get("weights") == b"release 2"
    assert clients["us"].volume(f"{shared.name}@kept").get("weights") == b"release 1"
    with pytest.raises(holdfast.NotFound):
        opened.get("weights")
    with sites.clusters["us"].connect(timeouts=HASTY) as hasty:
        expect_unavailable(lambda: hasty.volume(f"{shared.name}@stable"), "site 'eu'")


def test_snapshots_are_listed_oldest_first_wherever_they_were_taken(shared, clients):
    shared.home.snapshot("c")
    shared.sharing.move_home("us")
    shared.away.snapshot("b")
    clients["us"].sharing(shared.name).move_home("eu")
    shared.home.snapshot("a")
    for volume in (shared.home, shared.away):
        assert [info.name[-1] for info in volume.snapshots()] == ["c", "b", "a"]
