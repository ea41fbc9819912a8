"""Floods of audited calls, in a cluster with the smallest metadata store."""

import itertools
import random
from concurrent.futures import ThreadPoolExecutor

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.client.audit_tenants import Tenant
from tests.support.client.command_runner import runner
from tests.support.metanode import backups
from tests.support.patience import PATIENT
from tests.support.shared_cluster import WAIT_S

pytestmark = pytest.mark.process
_numbers = itertools.count()


@pytest.fixture(scope="module")
def local(daemons):
    layout = holdfast.LocalLayout(arena_mib=64, flash_mib=256, down_after_ms=60_000)
    with holdfast.LocalCluster(layout) as running:
        (member,) = running.members
        member.stop()
        with member.config_path.open("a") as config:
            config.write(f"\n[raft]\nstate_bytes_max = {16 << 20}\n")
        member.start()
        running.wait_for_members(WAIT_S)
        running.wait_for_nodes(1, WAIT_S)
        yield running


@pytest.fixture
def owner(local):
    name = f"flooded-{next(_numbers)}"
    key = local.admin.create_tenant(name).api_key
    with holdfast.connect(local.address, tenant=name, key=key, timeouts=PATIENT) as cluster:
        volume = cluster.volume("data", create=True, audit="all")
        volume.put("pay.csv", b"ada,1")
        volume.get("pay.csv")
        yield Tenant(name, key, cluster)


def connect_with_new_key(local, owner, **scope):
    key = owner.cluster.keys.create(**scope)
    return holdfast.connect(local.address, key=key.token, timeouts=PATIENT)


def usage(log, category):
    return next(it for it in log.usage() if it.category == category)


def flood(volume, count):
    results = volume.batch.stat(["x" * 1000] * count, return_exceptions=True)
    assert {type(it) for it in results} == {holdfast.NotFound}


@pytest.mark.full
def test_floods_lose_no_record_and_take_little_of_the_store(local, owner):
    log = owner.cluster.audit
    checkpoint = log.verify().checkpoint

    def read(_):
        with connect_with_new_key(local, owner, actions=["read"]) as agent:
            flood(agent.volume("data"), 1000)
            return usage(log, "read").used_bytes

    with ThreadPoolExecutor(4) as threads:
        sizes = threads.map(read, range(4))
        owner.cluster.volume("data").batch.put([("y" * 1000, b"")] * 600)
        assert max(sizes) < 700_000
    reads = owner.records(category="read")
    assert reads[0].path == "pay.csv"
    assert [it.sequence for it in reads] == [*range(1, 4002)]
    assert [it.sequence for it in owner.records(category="write")] == [*range(1, 602)]
    assert [it.action for it in owner.records(prefix="pay", newest_first=True)] == ["Open", "Put"]
    assert usage(log, "read").archived > 3000
    report = log.verify(checkpoint)
    assert (report.problems, report.warnings) == ([], [])


def test_only_the_key_that_fills_the_archive_is_refused(local, owner):
    log, draw = owner.cluster.audit, random.Random(1)
    owner.cluster.volume("plain", create=True).put("a", b"1")
    local.admin.audit.set_retention(max_archive_bytes=1 << 20)
    try:
        with connect_with_new_key(local, owner, actions=["read"]) as agent:
            volume = agent.volume("data")
            for _ in range(40):
                paths = [draw.randbytes(500).hex() for _ in range(100)]
                last = volume.batch.stat(paths, return_exceptions=True)[-1]
            assert isinstance(last, holdfast.QuotaExceeded)
            assert "has used its share of the read audit log" in last.message
            assert agent.volume("plain").get("a") == b"1"
            with connect_with_new_key(local, owner, actions=["read"]) as other:
                assert other.volume("data").get("pay.csv") == b"ada,1"
            assert usage(log, "read").archived_bytes < 1 << 20
            assert len(owner.records(prefix="pay.csv", category="read")) == 2
            local.admin.audit.set_retention(max_archive_bytes=0)
            assert volume.get("pay.csv") == b"ada,1"
    finally:
        local.admin.audit.set_retention(max_archive_bytes=0)


@pytest.mark.full
def test_the_archive_outlives_its_tenant_and_a_lost_flash_is_named(local, owner, tmp_path):
    flood(owner.cluster.volume("data"), 800)
    assert usage(owner.cluster.audit, "read").archived
    owner.cluster.delete_volume("data", force=True)
    local.admin.delete_tenant(owner.name)
    log = local.admin.audit
    assert len(list(log.records(tenant=owner.name, category="read"))) == 801
    summary = local.admin.scan().summary
    assert summary.chunks
    assert (summary.lost_chunks, summary.orphaned_bytes) == (0, 0)

    (node,) = local.data_nodes
    node.kill()
    (local.directory / "data-1" / "flash").unlink()
    node.start()
    local.wait_for_nodes(1, WAIT_S)
    wait_for("the loss", lambda: local.admin.scan().summary.lost_audit_segments, WAIT_S)
    run = runner(local, tmp_path / "context.toml")
    lines = run("scan", "--last", expect=6).stdout.splitlines()
    assert any(
        owner.name in it and "(read audit log)" in it and "records 1 to" in it for it in lines
    )
    problems = [it for it in log.verify().problems if owner.name in it]
    assert "with records 1 to" in problems[0]
    assert all(it.endswith("is missing") for it in problems)


@pytest.mark.full
def test_a_restored_cluster_reads_its_archive_and_adds_to_it(tmp_path):
    with backups.cluster() as local:
        local.admin.audit.set_retention(max_log_bytes=64 << 10)
        with local.connect(timeouts=PATIENT) as cluster:
            flood(cluster.volume("data", create=True, audit="all"), 300)
            local.admin.backups.create(tmp_path / "backup")
            flood(cluster.volume("data"), 400)
        backups.restore(local, tmp_path / "backup")
        with local.connect(timeouts=PATIENT) as cluster:
            assert usage(cluster.audit, "read").archived
            flood(cluster.volume("data"), 500)
            assert [it.sequence for it in cluster.audit.records(category="read")] == [
                *range(1, 801)
            ]
        assert local.admin.audit.verify().problems == []
