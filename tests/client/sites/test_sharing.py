"""A volume at a site other than its home."""

import io
import random
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from threading import Timer

import pytest

import holdfast
from holdfast._volumes.sites.home import Home
from holdfast.local_cluster.waiting import wait_for
from tests.support.client.audit_tenants import wait_for_refusals
from tests.support.client.sites import (
    HASTY,
    answered,
    connect_as,
    content,
    expect_unavailable,
    wait_for_lease,
)
from tests.support.patience import PATIENT

DATA = random.Random(1).randbytes((20 << 20) + 12_345)


def test_what_one_site_writes_the_other_reads(shared):
    for size in (0, 10, 5000, 300_000, len(DATA)):
        shared.home.put(f"home/{size}", DATA[:size])
        shared.away.put(f"away/{size}", DATA[-size:] if size else b"")
        assert shared.away.get(f"home/{size}") == DATA[:size]
        assert shared.home.get(f"away/{size}") == (DATA[-size:] if size else b"")
    shared.away.put("streamed", io.BytesIO(DATA))
    shared.away.write("streamed", 5, b"x" * 2000)
    shared.away.rename("away", "moved")
    upload = shared.away.create_upload("parts")
    upload.put_part(1, DATA[:70_000])
    upload.complete()
    assert shared.home.get("streamed") == DATA[:5] + b"x" * 2000 + DATA[2005:]
    assert content(shared.away) == content(shared.home)
    assert shared.away.check().ok
    assert shared.away.info() == shared.home.info()
    assert shared.away.info().home == "eu"
    with pytest.raises(holdfast.AlreadyExists):
        shared.away.put("parts", DATA[:5000], if_absent=True)


def test_snapshots_and_copies_at_the_other_site(shared, clients):
    shared.home.put("a", DATA[:5000])
    snapshot = shared.away.snapshot("one")
    shared.away.put("a", b"new")
    shared.away.copy("a", "old", source_volume=snapshot)
    local = clients["us"].volume(f"{shared.name}-local", create=True)
    local.copy("old", "copied", source_volume=shared.away)
    shared.away.copy("copied", "back", source_volume=local)
    assert shared.home.get("back") == local.get("copied") == DATA[:5000]
    assert [info.name for info in shared.away.snapshots()] == [f"{shared.name}@one"]
    assert clients["us"].volume(shared.name, create=True).get("a") == b"new"
    shared.away.rollback("one")
    assert content(shared.home) == content(clients["us"].volume(f"{shared.name}@one"))
    shared.away.delete_snapshot("one")
    with pytest.raises(holdfast.NotFound):
        snapshot.get("a")
    with pytest.raises(holdfast.FailedPrecondition, match="home at site 'eu'"):
        shared.away.clone("clone")
    with pytest.raises(holdfast.FailedPrecondition, match="home at site 'eu'"):
        clients["us"].delete_volume(shared.name, force=True)
    with pytest.raises(holdfast.FailedPrecondition, match="unshare it first"):
        clients["eu"].delete_volume(shared.name, force=True)


@pytest.mark.full
def test_each_chunk_crosses_once_for_eight_clients(sites, shared):
    shared.home.put("big", DATA)
    before = sites.link_bytes("eu", "us")

    def read(_):
        with sites.clusters["us"].connect(timeouts=PATIENT) as client:
            return client.volume(shared.name).get("big") == DATA

    with ThreadPoolExecutor(8) as pool:
        assert all(pool.map(read, range(8)))
    assert shared.away.get("big") == DATA
    assert len(DATA) < sites.link_bytes("eu", "us") - before < 1.1 * len(DATA)


def test_prefetch_leaves_nothing_to_fetch(sites, shared, run_at):
    files = {f"train/{n}": DATA[n : n + size] for n, size in enumerate((3 << 20, 9000, 10, 70_000))}
    shared.home.batch.put({**files, "other": DATA[:5000]})
    seen = []
    report = shared.away.prefetch(
        "train/", bytes_per_s=50 << 20, progress=lambda *done: seen.append(done)
    )
    assert seen[-1] == (report.files, report.nbytes) == (4, sum(map(len, files.values())))
    assert report.fetched_bytes >= report.nbytes - 10
    before = sites.link_bytes("eu", "us")
    assert {path: shared.away.get(path) for path in files} == files
    assert sites.link_bytes("eu", "us") - before < 60_000
    assert (
        "5 files" in run_at("us", "volume", "prefetch", shared.name, "--bandwidth", "10MB/s").stdout
    )
    assert shared.away.prefetch().fetched_bytes == 0


def test_a_prefetch_counts_the_bytes_of_a_transfer_whose_reply_is_lost(shared, monkeypatch):
    forward = Home.forward

    def twice(home, call):
        forward(home, call)
        return forward(home, call)

    shared.home.put("file", DATA[:70_000])
    monkeypatch.setattr(Home, "forward", twice)
    assert shared.away.prefetch().fetched_bytes >= 70_000


def test_every_kind_of_change_recalls_the_lease(sites, shared):
    shared.home.put("a", b"0")
    shared.home.snapshot("zero")
    for change, expected in (
        (lambda: shared.home.put("a", b"1"), b"1"),
        (lambda: shared.home.rollback("zero"), b"0"),
    ):
        wait_for_lease(sites, lambda: shared.away.get("a"))
        change()
        assert shared.away.get("a") == expected


@pytest.mark.full
def test_a_cut_off_site_serves_what_it_may(sites, shared, clients):
    shared.home.put("a", DATA[:100_000])
    shared.home.snapshot("one")
    clients["us"].volume(f"{shared.name}@one").prefetch()
    own = clients["us"].volume(f"{shared.name}-own", create=True)
    clients["us"].sharing(own.name).share("eu")
    with sites.clusters["us"].connect(timeouts=HASTY) as hasty:
        away = answered(lambda: hasty.volume(shared.name))
        wait_for_lease(sites, lambda: shared.away.get("a"))
        sites.cut("us")
        # The lease outlives the leader that granted it.
        sites.clusters["eu"].leader().restart()
        sites.clusters["eu"].wait_for_members()
        shared.home.put("a", b"new")
        expect_unavailable(lambda: away.get("a"), "site 'eu'")
    own.put("b", DATA[:5000])
    assert own.get("b") == DATA[:5000]
    assert clients["us"].volume(f"{shared.name}@one").get("a") == DATA[:100_000]
    sites.heal()
    assert shared.away.get("a") == b"new"


def test_a_write_is_applied_once_although_its_replies_are_lost(sites, shared):
    shared.home.put("log", b"")
    with ThreadPoolExecutor(1) as pool:
        appends = pool.submit(lambda: [shared.away.truncate("log", n + 1) for n in range(30)])
        seen, resets = 0, 0
        while not appends.done():
            if (position := shared.home.info().position) > seen + 5:
                seen, resets = position, resets + 1
                sites.proxies["us", "eu"].reset()
    appends.result()
    assert resets
    assert [change.size for change in shared.home.changes()] == list(range(31))


def test_the_scope_of_a_key_holds_at_the_other_site(sites, shared, clients):
    shared.home.batch.put({"public/a": DATA[:5000], "secret/b": DATA[:6000]})
    wait_for_lease(sites, lambda: shared.away.get("secret/b"))
    key = clients["us"].keys.create(prefixes=["public/"], actions=["read", "list"])
    elsewhere = clients["us"].keys.create(volumes=["elsewhere"])
    with connect_as(sites.clusters["us"], key.token) as limited:
        volume = limited.volume(shared.name)
        assert volume.get("public/a") == DATA[:5000]
        for refused in (
            lambda: volume.get("secret/b"),
            lambda: list(volume.list()),
            lambda: volume.put("public/a", b""),
            lambda: volume.snapshot("mine"),
            lambda: limited.sharing(shared.name).share("ap"),
        ):
            with pytest.raises(holdfast.PermissionDenied):
                refused()
        clients["us"].keys.revoke(key.id)
        with pytest.raises(holdfast.Unauthenticated):
            volume.get("public/a")
    with (
        connect_as(sites.clusters["us"], elsewhere.token) as limited,
        pytest.raises(holdfast.PermissionDenied),
    ):
        limited.volume(shared.name)


@pytest.mark.full
def test_the_rules_of_a_key_hold_at_the_other_site(sites, shared, clients):
    shared.home.batch.put({"a/old": DATA[:5000], "b/old": DATA[:6000]})
    rules = [holdfast.LifecycleRule(id=it, prefix=f"{it}/", expire_after_ms=10**12) for it in "ab"]
    shared.home.objects.configure(lifecycle=rules)
    for own, other in ("ab", "ba"):
        key = clients["us"].keys.create(rules=[f"read prefix={own}/", f"create prefix={own}/new*"])
        with connect_as(sites.clusters["us"], key.token) as limited:
            volume = limited.volume(shared.name)
            volume.put(f"{own}/new", DATA[:5000])
            volume.symlink(f"../{other}/old", f"{own}/new-link")
            wait_for_lease(sites, partial(volume.get, f"{own}/old"))
            assert [rule.id for rule in volume.objects.settings().lifecycle] == [own]
            for refused in (
                partial(volume.get, f"{other}/old"),
                partial(volume.put, f"{own}/new", b""),
                partial(shared.away.get, f"{own}/new-link"),
            ):
                with pytest.raises(holdfast.PermissionDenied):
                    refused()
    assert len(shared.away.objects.settings().lifecycle) == 2


def test_an_inherited_read_is_not_cached_for_keys_with_the_same_prefix(sites, shared, clients):
    shared.home.batch.put({"table/a": b"a", "raw/b": b"b"})
    wide, narrow = (
        clients["us"].keys.derive(shared.name, "table/", inherit_reads=it) for it in (True, False)
    )
    with connect_as(sites.clusters["us"], wide.token) as cluster:
        volume = cluster.volume(shared.name)
        wait_for_lease(sites, lambda: volume.get("table/a"))
        assert volume.get("raw/b") == b"b"
    with (
        connect_as(sites.clusters["us"], narrow.token) as cluster,
        pytest.raises(holdfast.PermissionDenied),
    ):
        cluster.volume(shared.name).get("raw/b")


def test_the_home_audits_every_read_of_another_site(shared, clients):
    shared.home.put("a", b"1")
    shared.away.update(audit="all")
    seen = 1
    for _ in range(3):
        began_s = time.monotonic()
        shared.away.get("a")
        may_be_repeated = time.monotonic() - began_s > 1  # Each attempt is recorded.
        records = clients["eu"].audit.page(volume=shared.name, actor="site:us").records
        assert len(records) == seen + 1 or (may_be_repeated and len(records) > seen)
        seen = len(records)
    assert [record.action for record in records] == ["UpdateVolume"] + ["Open"] * (seen - 1)


def test_acts_on_sites_are_recorded_with_what_they_concern(sites, clients, shared):
    eu, us = sites.clusters["eu"], sites.clusters["us"]
    assert "name=eu" in [it.target for it in us.admin.audit.records(action="AddSite")]
    updates = eu.admin.audit.records(action="UpdateSite")
    assert any("labels=[region=us]" in it.detail for it in updates)
    eu.admin.policies.set(eu.tenant, shared.name, read="*")
    assert list(clients["eu"].audit.records(action="LinkTenant"))
    (policy,) = clients["eu"].audit.records(action="SetPolicy", volume=shared.name)
    assert policy.detail == "read=['*']"
    eu.admin.policies.clear(eu.tenant, shared.name)
    shared.home.update(audit="writes")
    with (
        connect_as(us, clients["us"].keys.create(actions=["manage"]).token) as limited,
        pytest.raises(holdfast.PermissionDenied),
    ):
        limited.volume(shared.name).update(audit="off")
    denials = wait_for_refusals(clients["eu"].audit, 1, volume=shared.name, outcome="denied")
    assert {it.action for it in denials} == {"UpdateVolume"}


def test_a_refusal_does_not_count_against_the_next_share(sites, shared, clients):
    name = f"{shared.name}-taken"
    for site in ("eu", "us"):
        clients[site].volume(name, create=True)
    with pytest.raises(holdfast.FailedPrecondition, match="different volume there has the name"):
        clients["eu"].sharing(name).share("us")
    sites.proxies["us", "eu"].cut()  # The home still gets the directory with the refusal.
    clients["us"].delete_volume(name)
    Timer(1.5, sites.heal).start()
    assert clients["eu"].sharing(name).share("us").copy_at("us").is_current


def test_unshare_takes_the_volume_away(shared, clients):
    shared.home.put("a", DATA[:5000])
    assert shared.away.get("a") == DATA[:5000]
    assert shared.name in clients["us"].volumes()
    assert shared.name not in clients["ap"].volumes()
    shared.sharing.unshare("us")
    assert shared.name not in clients["us"].volumes()
    with pytest.raises(holdfast.HoldfastError, match="shared"):
        shared.away.get("a")
    clients["us"].volume(shared.name, create=True).put("a", b"local")
    with pytest.raises(holdfast.FailedPrecondition, match="different volume there has the name"):
        shared.sharing.share("us")
    assert clients["us"].volume(shared.name).get("a") == b"local"
    clients["us"].delete_volume(shared.name, force=True)
    wait_for("the refusal to end", lambda: not shared.sharing.status().copies, 30)
    clients["eu"].delete_volume(shared.name, force=True)
