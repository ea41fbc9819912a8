"""Replicas, moves of the home, and promotions."""

import json
import random
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

import holdfast
from holdfast._volumes.data.slicing import Slicing
from holdfast.local_cluster.daemon_configs import is_serving
from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.exit_codes import ExitCode
from holdfast_kvstore.objects.limits import EXTENTS_MAX, RANGES_MAX
from holdfast_kvstore.objects.slices import CHUNK_BYTES, FITTED_CHUNK_BYTES
from tests.support.client.sites import (
    FENCE_S,
    HASTY,
    answered,
    connect_as,
    content,
    expect_unavailable,
    wait_for_link_to_eu,
    wait_for_replica,
)

DATA = random.Random(2).randbytes(18 << 20)


@pytest.mark.full
def test_a_file_of_more_ranges_than_one_row_can_carry_moves_whole(shared):
    ranges = [(n << 20, n.to_bytes(4)) for n in range(1, EXTENTS_MAX + 100)]
    shared.home.put("image", b"")
    for first in range(0, len(ranges), RANGES_MAX):
        writes = [holdfast.FileWrite(*each) for each in ranges[first : first + RANGES_MAX]]
        shared.home.posix.update(holdfast.FileRef("image"), writes).close()
    shared.home.put("later", b"row")
    with shared.home.pin("image") as file:
        before = file.content_id()
    shared.sharing.share("us", replica=True)
    shared.sharing.move_home("us")
    with shared.away.pin("image") as file:
        assert (shared.away.info().home, file.content_id()) == ("us", before)
        assert all(file.read(offset, 4) == data for offset, data in ranges[::1000])
    assert shared.away.get("later") == b"row"


def test_files_of_the_fitted_size_classes_reach_caches_replicas_and_a_new_home(clients):
    home = clients["eu"].volume("fitted", create=True)
    home._writer.slicing = Slicing(len(CHUNK_BYTES), "ec:4+2")  # One node cannot erasure-code.
    files = {str(size): DATA[size : 2 * size] for size in FITTED_CHUNK_BYTES}
    home.batch.put(files)
    sharing = clients["eu"].sharing("fitted")
    sharing.share("ap")
    assert clients["ap"].volume("fitted").batch.get(files) == list(files.values())
    sharing.share("us", replica=True)
    wait_for_replica(sharing, "us")
    away = clients["us"].volume("fitted")
    assert away.batch.get(files) == list(files.values())
    sharing.move_home("us")
    home.put("written by an old handle", DATA[:70_000])
    assert away.get("written by an old handle") == DATA[:70_000]
    assert away.batch.get(files) == list(files.values())
    assert away.check().ok


def test_a_move_takes_everything_along(shared, clients, run_at):
    home = shared.home
    home.objects.configure(versioning="enabled")
    home.update(quota_files=5000)
    first = home.objects.put("versioned", DATA[:3000])
    home.batch.put({f"many/{n}": str(n).encode() for n in range(600)})
    home.put("big", DATA[: 3 << 20])
    home.link("big", "link")
    one = home.snapshot("one")
    shared.sharing.share("us", replica=True)
    wait_for_replica(shared.sharing, "us")
    home.delete("many", recursive=True)
    home.snapshot("two")
    home.rollback("one")
    home.put("versioned", b"second")
    home.delete_snapshot("two")
    upload = home.create_upload("uploaded")
    upload.put_part(1, DATA[:9000])
    before = content(home), content(one), list(home.changes())
    opened = home.open("big")
    writing = home.open("written", "wb")
    writing.write(DATA[: 9 << 20])

    run_at("eu", "volume", "move-home", shared.name, "--site", "us")

    for volume in (home, shared.away, clients["us"].volume(shared.name)):
        assert volume.info().home == "us"
    assert (content(shared.away), content(one), list(home.changes())) == before
    assert [info.name for info in shared.away.snapshots()] == [one.name]
    assert shared.away.info().quota_files == 5000
    with opened, shared.away.objects.open("versioned", first.version) as old:
        assert (opened.read(), old.read()) == (DATA[: 3 << 20], DATA[:3000])
    with writing:
        writing.write(DATA[9 << 20 :])
    upload.complete()
    assert (shared.away.get("written"), shared.away.get("uploaded")) == (DATA, DATA[:9000])
    assert shared.away.check().ok
    wait_for_replica(clients["us"].sharing(shared.name), "eu")
    status = json.loads(run_at("us", "volume", "sites", shared.name, "--json").stdout)
    assert [(each["site"], each["role"]) for each in status["copies"]] == [("eu", "replica")]
    clients["us"].sharing(shared.name).move_home("eu")
    assert home.get("written") == DATA
    assert home.check().ok
    assert content(clients["eu"].volume(one.name)) == before[1]


@pytest.mark.full
def test_writers_at_three_sites_lose_nothing_while_the_home_moves(shared, clients):
    shared.sharing.share("ap")
    shared.home.put("log", b"")
    stop, counts = Event(), dict.fromkeys(clients, 0)

    def append(site):
        volume = clients[site].volume(shared.name)
        while not stop.is_set():
            entry = volume.append("log", f"{site} {counts[site]}".encode().ljust(16))
            assert volume.stat("log").size >= entry.size
            counts[site] += 1
        return [f"{site} {number}".encode().ljust(16) for number in range(counts[site])]

    with ThreadPoolExecutor(3) as pool:
        try:
            written = pool.map(append, clients)
            shared.sharing.move_home("us")
            # A write that spans two moves would have to start again.
            before = dict(counts)
            wait_for("more writes", lambda: all(counts[it] > before[it] + 3 for it in before), 120)
            clients["us"].sharing(shared.name).move_home("ap")
        finally:
            stop.set()
        expected = [record for records in written for record in records]
    log = shared.home.get("log")
    assert sorted(log[at : at + 16] for at in range(0, len(log), 16)) == sorted(expected)


def test_a_promoted_standby_and_a_cut_off_home_never_both_write(sites, shared, clients, run_at):
    shared.home.put("replicated", DATA[:200_000])
    shared.sharing.share("ap")
    shared.sharing.share("us", replica=True, fence_after=FENCE_S)
    wait_for_replica(shared.sharing, "us")
    third = clients["ap"].volume(shared.name)
    wait_for_link_to_eu(sites, is_up=True)
    with pytest.raises(holdfast.FailedPrecondition, match="is reachable"):
        clients["us"].sharing(shared.name).promote()
    with sites.clusters["eu"].connect(timeouts=HASTY) as hasty:
        old = answered(lambda: hasty.volume(shared.name))
        sites.cut("eu", "us")
        lost = shared.home.put("lost", b"only at the old home")
        assert shared.sharing.status().copy_at("us").lag_changes == 1
        assert third.get("lost")
        wait_for_link_to_eu(sites, is_up=False)

        told = run_at("us", "volume", "promote", shared.name, "--yes").stdout

        assert "up to change 1." in told
        assert "not heard from the standby 'us'" in shared.sharing.status().problem
        expect_unavailable(lambda: old.get("replicated"), "standby")
    assert shared.away.put("new", b"at the new home").etag != lost.etag
    assert [entry.path for entry in third.list()] == ["new", "replicated"]
    assert third.get("replicated") == DATA[:200_000]
    sites.heal()
    shared.home.put("after", b"forwarded")
    assert [entry.path for entry in shared.away.list()] == ["after", "new", "replicated"]
    assert clients["eu"].volume(f"{shared.name}.diverged").get("lost") == b"only at the old home"


@pytest.mark.full
def test_a_failed_poll_does_not_make_a_home_unreachable(sites, shared, clients):
    shared.sharing.share("us", replica=True)
    wait_for_replica(shared.sharing, "us")

    def is_lost():
        peers = sites.clusters["us"].admin.sites.list().peers
        return not next(peer.link for peer in peers if peer.info.name == "eu").may_be_up

    sites.cut("us", "eu")
    wait_for_link_to_eu(sites, is_up=False)
    with sites.clusters["us"].connect(timeouts=holdfast.Timeouts(metadata_s=1)) as hasty:
        # Without the confirmation, a call that passes the guard fails for another reason.
        with pytest.raises(holdfast.HoldfastError) as refusal:
            hasty.sharing(shared.name).promote()
        assert "not the standby" not in refusal.value.message or is_lost()
    wait_for("the loss", is_lost, 60)
    with pytest.raises(holdfast.FailedPrecondition, match="not the standby"):
        clients["us"].sharing(shared.name).promote()
    shared.sharing.unshare("us", force=True)


@pytest.mark.full
def test_only_a_standby_is_promoted_without_a_confirmation(sites, shared, clients, run_at):
    refused = run_at("us", "volume", "promote", shared.name, expect=ExitCode.FAILED)
    assert "no complete replica" in refused.stderr
    shared.sharing.share("ap", replica=True, fence_after=60)
    shared.sharing.share("us", replica=True)
    assert [copy.role for copy in shared.sharing.status().copies] == ["standby", "replica"]
    with pytest.raises(holdfast.FailedPrecondition, match="only one"):
        shared.sharing.share("us", fence_after=30)
    wait_for_replica(shared.sharing, "us")
    shared.sharing.unshare("ap")
    wait_for_link_to_eu(sites, is_up=True)
    with pytest.raises(holdfast.FailedPrecondition, match="is reachable"):
        clients["us"].sharing(shared.name).promote(home_is_lost=True, force=True)
    sites.cut("us", "eu")
    wait_for_link_to_eu(sites, is_up=False)
    with pytest.raises(holdfast.FailedPrecondition, match="not the standby"):
        clients["us"].sharing(shared.name).promote()
    shared.sharing.unshare("us", force=True)


@pytest.mark.full
def test_a_cut_off_replica_serves_its_snapshots_after_a_restart(sites, shared, clients):
    shared.home.put("public/file", DATA[:200_000])
    shared.home.put("secret", b"secret")
    snapshot = shared.home.snapshot("one")
    shared.home.put("public/file", b"newer")
    shared.sharing.share("us", replica=True)
    wait_for_replica(shared.sharing, "us")
    us = sites.clusters["us"]
    key = clients["us"].keys.create(volumes=[shared.name], prefixes=["public/"], actions=["read"])
    sites.cut("us")
    us.gateways["site"].restart()
    wait_for("the gateway", lambda: is_serving(us.gateways["site"]), 120)

    assert content(clients["us"].volume(snapshot.name)) == content(snapshot)

    with connect_as(us, key.token) as limited:
        assert limited.volume(snapshot.name).get("public/file") == DATA[:200_000]
        with pytest.raises(holdfast.PermissionDenied):
            limited.volume(snapshot.name).get("secret")
    with us.connect(timeouts=HASTY) as hasty:
        expect_unavailable(lambda: hasty.volume(shared.name).get("public/file"), "site 'eu'")
