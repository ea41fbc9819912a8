"""The audit levels of volumes, through the library."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.shared_cluster import WAIT_S


def seen(tenant, category, **filters):
    return [(it.action, it.volume, it.path) for it in tenant.records(category=category, **filters)]


def test_each_level_records_what_it_says(tenant):
    for level in ("off", "writes", "all"):
        volume = tenant.cluster.volume(level, create=True, audit=level)
        volume.put("large", b"content" * 1000)
        volume.rename("large", "moved")
        assert volume.get("moved") == b"content" * 1000
        with pytest.raises(holdfast.AlreadyExists):
            volume.put("moved", b"", if_absent=True)
        with pytest.raises(holdfast.NotFound):
            volume.stat("absent")
        list(volume.list())
        volume.delete("moved")
        assert volume.info().audit == level
    changes = [("Put", "large"), ("Rename", "moved"), ("Delete", "moved")]
    assert seen(tenant, "write") == [
        (action, level, path) for level in ("writes", "all") for action, path in changes
    ]
    assert [(it.action, it.volume, it.path, it.code) for it in tenant.records(category="read")] == [
        ("Open", "all", "moved", ""),
        ("Stat", "all", "absent", "not_found"),
        ("List", "all", "", ""),
    ]
    assert [it.action for it in tenant.records(volume="writes", prefix="lar")] == ["Put", "Rename"]


def test_a_read_is_recorded_before_it_returns_whichever_member_is_asked(
    tenant, connect, audited_cluster
):
    tenant.cluster.volume("v", create=True, audit="all").put("a", b"1")
    for count, address in enumerate(audited_cluster.address.split(","), start=1):
        assert connect(address, tenant=tenant.name, key=tenant.key).volume("v").get("a") == b"1"
        assert seen(tenant, "read") == [("Open", "v", "a")] * count


def test_snapshots_clones_and_copies_do_not_escape_the_level(tenant):
    volume = tenant.cluster.volume("private", create=True)
    other = tenant.cluster.volume("other", create=True)
    volume.put("a", b"1")
    snapshot = volume.snapshot("before")
    volume.update(audit="all")
    snapshot.get("a")
    snapshot.clone("clone").get("a")
    other.copy("a", "b", source_volume=snapshot)
    assert seen(tenant, "read") == [
        ("Open", "private@before", "a"),
        ("Open", "clone", "a"),
        ("Copy", "private@before", "a"),
    ]
    assert len(seen(tenant, "read", volume="private")) == 2
    assert seen(tenant, "write") == []


def test_lowering_the_level_needs_the_tenants_key_and_is_recorded(tenant, connect):
    volume = tenant.cluster.volume("v", create=True, audit="writes")
    with pytest.raises(holdfast.FailedPrecondition, match="audit"):
        tenant.cluster.volume("v", create=True, audit="off")
    key = tenant.cluster.keys.create(actions=["manage"])
    managed = connect(key=key.token).volume("v")
    managed.update(audit="all")
    with pytest.raises(holdfast.PermissionDenied, match="lowering the audit level"):
        managed.update(audit="writes")
    with pytest.raises(holdfast.InvalidArgument, match="one of: off, writes, all"):
        volume.update(audit="none")
    volume.update(audit="off")
    assert [it.detail.split()[0] for it in tenant.records(category="admin")] == [
        "audit_level=off->writes",
        f"id={key.id}",
        "audit_level=writes->all",
        "audit_level=all->off",
    ]
    (denied,) = tenant.wait_for_refusals(1)
    assert (denied.key, denied.action, denied.volume) == (key.id, "UpdateVolume", "v")


def test_denied_operations_of_a_batch_are_recorded_at_any_level(tenant, connect, audited_cluster):
    tenant.cluster.volume("v", create=True).put("private/a", b"1")
    key = tenant.cluster.keys.create(prefixes=["public/"])
    for address in audited_cluster.address.split(","):  # Followers serve reads themselves.
        volume = connect(address, key=key.token).volume("v")
        volume.batch.stat(["public/a", "private/a"], return_exceptions=True)
    volume.batch.put([("public/b", b"1"), ("private/b", b"2")], return_exceptions=True)
    records = tenant.wait_for_refusals(4, category="refusal")
    assert sorted((it.action, it.path) for it in records for _ in range(it.count)) == [
        ("Put", "private/b"),
        *[("Stat", "private/a")] * 3,
    ]
    assert {(it.key, it.volume, it.outcome) for it in records} == {(key.id, "v", "denied")}


def test_a_flood_of_denials_becomes_few_records(tenant, connect):
    tenant.cluster.volume("v", create=True)
    volume = connect(key=tenant.cluster.keys.create(prefixes=["public/"]).token).volume("v")
    volume.batch.stat([f"private/{number}" for number in range(500)], return_exceptions=True)
    records = tenant.wait_for_refusals(500, category="refusal")
    assert (sum(record.count for record in records), len(records)) == (500, 65)


def test_operations_that_share_a_batch_keep_their_own_clients(tenant):
    volume = tenant.cluster.volume("v", create=True, audit="writes")

    async def put(address):
        with holdfast.on_behalf_of(address):
            await volume.aio.put(address, b"1")

    async def put_all():
        await asyncio.gather(*(put(f"192.0.2.{number}") for number in range(20)))

    asyncio.run(put_all())
    records = tenant.records(category="write")
    assert len(records) == 20
    assert all(record.claimed_address == record.path for record in records)


def test_what_a_lifecycle_rule_deletes_is_recorded(tenant):
    volume = tenant.cluster.volume("v", create=True, audit="writes")
    volume.put("old", b"1")
    volume.objects.configure(lifecycle=[holdfast.LifecycleRule(id="all", expire_after_ms=1)])
    wait_for("the expiry", lambda: tenant.records(actor="lifecycle"), WAIT_S)
    assert seen(tenant, "write", actor="lifecycle") == [("Delete", "v", "old")]


def test_a_killed_leader_neither_loses_nor_repeats_records(tenant, audited_cluster):
    volume = tenant.cluster.volume("v", create=True, audit="all")
    volume.put("read", b"1")
    written, reads, stop = [], [], threading.Event()

    def write(worker):
        while not stop.is_set():
            path = f"{worker}/{len(written)}"
            volume.put(path, b"1")
            written.append(path)
            reads.append(volume.get("read"))

    followed = tenant.cluster.audit.records(category="write", follow=True)
    with ThreadPoolExecutor(4) as pool:
        workers = [pool.submit(write, worker) for worker in range(4)]
        try:
            wait_for("writes", lambda: len(written) > 20, WAIT_S)
            seen_live = [next(followed) for _ in range(10)]
            audited_cluster.leader().kill()
            before = len(written)
            wait_for("writes after the kill", lambda: len(written) > before + 20, WAIT_S)
        finally:
            stop.set()
        for worker in workers:
            worker.result()
    records = tenant.records(category="write")
    assert sorted(record.path for record in records) == sorted(["read", *written])
    assert seen_live + [next(followed) for _ in records[10:]] == records
    assert len(tenant.records(category="read")) >= len(reads)
    assert tenant.cluster.audit.verify().problems == []
