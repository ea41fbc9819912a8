"""Accounts follow every row: through an upgrade, garbage collection and a tenant's deletion."""

import random

import pytest

from holdfast._volumes.data import reading, writing
from holdfast.errors import QuotaExceeded
from holdfast_metanode.commands.tenants import delete_tenant
from holdfast_metanode.state import tables
from holdfast_metanode.state.accounting import owners
from holdfast_metanode.upgrade import census
from holdfast_proto import accounts_pb2
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from tests.support.metanode.accounts import check_accounts, stored_accounts
from tests.support.volumes.in_process import DictTransfer, InProcess


@pytest.fixture(autouse=True)
def dict_transfers(monkeypatch):
    for module in (reading, writing):
        monkeypatch.setattr(module, "Transfer", DictTransfer)


def accounts(cluster):
    with cluster.rig.store.read() as reader:
        check_accounts(reader)
        return stored_accounts(reader)


def change_something(cluster, volumes, chance):
    volume, name = chance.choice(volumes), f"n{chance.getrandbits(40)}"
    path, kind = f"d{chance.randrange(3)}/{chance.randrange(9)}", chance.randrange(10)
    if kind == 0:
        volume.snapshot(name)
    elif kind == 1:
        volumes.append(volume.clone(name))
    elif kind == 2:
        volume.create_upload(path).put_part(1, b"part" * 2000)
    elif kind == 3 and volume.exists(path):
        volume.delete(path)
    else:
        volume.put(path, b"x" * chance.choice([10, 3000, 70_000]))


def test_every_table_has_a_rule():
    prefixes = {it for it in vars(tables).values() if isinstance(it, bytes)}
    assert len(prefixes) > 50
    for prefix in prefixes:
        owners.rule_of(prefix + bytes(20))
    assert set(owners.RULES) - {b"m"} <= prefixes


@pytest.mark.parametrize("seed", range(3))
def test_rows_of_an_earlier_level_are_counted_while_the_tenant_goes_on(monkeypatch, seed):
    cluster = InProcess(level=8)
    chance, volumes = random.Random(seed), [cluster.volume("first", create=True)]
    for _ in range(80):
        change_something(cluster, volumes, chance)
    assert not cluster.rows(tables.ACCOUNTS) | cluster.rows(tables.OWNERS), "old members have none"
    monkeypatch.setattr(census, "_RECORDS_PER_STEP", 2)
    monkeypatch.setattr(census, "_ROWS_PER_STEP", 17)
    cluster.rig.apply(raise_level=records.RaiseLevel(level=9))

    def is_complete():
        with cluster.rig.store.read() as reader:
            return census.is_complete(reader)

    steps = 0
    while not is_complete() and (steps := steps + 1) < 1000:
        change_something(cluster, volumes, chance)
        cluster.collect()
    assert 20 < steps < 1000
    (account,) = accounts(cluster).values()
    assert account.stored_bytes > 70_000


def test_a_deleted_tenant_leaves_no_row_and_no_chunk_behind(monkeypatch):
    monkeypatch.setattr(delete_tenant, "_ROWS_PER_STEP", 10)
    cluster = InProcess()
    chance, volumes = random.Random(1), [cluster.volume("first", create=True)]
    for _ in range(100):
        change_something(cluster, volumes, chance)
    marked = cluster.rig.apply(delete_tenant=records.DeleteTenant(name="t", with_data=True))
    assert marked.tenant.state == accounts_pb2.TENANT_STATE_DELETING
    cluster.rig.now_ms += 8 * 86_400_000  # The queue of uploads is swept when they expire.
    cluster.collect_all()
    assert not accounts(cluster)
    for table in (tables.TENANTS, tables.SPACES, tables.OWNERS, tables.DELETED_TENANTS):
        assert not cluster.rows(table)
    assert not cluster.chunks


def test_the_rows_of_a_deleted_volume_stay_charged_until_they_are_gone():
    cluster = InProcess()
    volume = cluster.volume("v", create=True)
    for _ in range(100):
        volume.create_upload("file")
    cluster.delete_volume("v", force=True)
    cluster.collect_all()
    assert len(cluster.rows(tables.UPLOAD_QUEUE)) == 100
    assert accounts(cluster)[1].metadata_bytes > 100 * 40


def test_a_refused_command_changes_nothing():
    cluster = InProcess()
    volume = cluster.volume("v", create=True)
    before = accounts(cluster)
    limit = accounts_pb2.UpdateTenantRequest(
        name="t", metadata_limit_bytes=before[1].metadata_bytes + 50
    )
    cluster.rig.apply(update_tenant=limit)
    with pytest.raises(QuotaExceeded, match="share of the metadata"):
        volume.clone("copy")
    assert accounts(cluster) == before
    assert len(cluster.rows(tables.VOLUMES)) == 1


def test_the_results_that_are_kept_for_retries_are_charged_and_bounded():
    cluster = InProcess()
    rig = cluster.rig
    rig.apply(
        update_tenant=accounts_pb2.UpdateTenantRequest(name="t", metadata_limit_bytes=100_000)
    )
    renewal = ns.WriteOperation(kind=ns.WriteOperation.RENEW, slices=[bytes(16)] * 500)
    batch = records.WriteFiles(principal=cluster.principal, operations=[renewal])
    for client in range(100):
        result = rig.apply(client.to_bytes(8), 1, write_files=batch, tenant_number=1)
        assert len(result.batch.results[0].slices) == 500
    kept = sum(map(len, cluster.rows(tables.SESSION_RESULTS).values()))
    assert 100_000 < kept <= accounts(cluster)[1].metadata_bytes < 140_000
    rig.now_ms += 2 * 3_600_000
    for _ in range(10):
        cluster.collect()
    assert not accounts(cluster)


@pytest.mark.full
@pytest.mark.parametrize("has_versions", [False, True])
def test_deleting_the_trees_of_clones_adds_rows_only_while_there_is_room(has_versions):
    cluster = InProcess()
    volume = cluster.volume("v", create=True)
    if has_versions:
        volume.objects.configure(versioning="enabled")
    volume.batch.put([(f"tree/{'x' * 400}{number}", b"") for number in range(1500)])
    clones = [volume.clone(f"clone-{number}") for number in range(12)]
    for clone in clones:
        if has_versions:
            clone.objects.configure(versioning="enabled")
        clone.delete("tree", recursive=True)
    limit_bytes = accounts(cluster)[1].metadata_bytes
    update = accounts_pb2.UpdateTenantRequest(name="t", metadata_limit_bytes=limit_bytes)
    cluster.rig.apply(update_tenant=update)
    for _ in range(50):
        cluster.collect()
    assert accounts(cluster)[1].metadata_bytes < 1.25 * limit_bytes + 1_000_000
    assert any(clone.info().files for clone in clones)
    update.metadata_limit_bytes = 0
    cluster.rig.apply(update_tenant=update)
    cluster.collect()
    cluster.collect_all()
    assert not cluster.rows(tables.PAUSED_ORPHANS)
    for clone in clones:
        assert clone.info().files == (3000 if has_versions else 0)


def limit_to(cluster, share):
    """Sets the tenant's limit to a share of what it uses."""
    limit_bytes = int(share * accounts(cluster)[1].metadata_bytes)
    cluster.rig.apply(
        update_tenant=accounts_pb2.UpdateTenantRequest(name="t", metadata_limit_bytes=limit_bytes)
    )
    return limit_bytes


def test_deletes_in_clones_and_rollbacks_stop_at_the_margin():
    cluster = InProcess()
    volume, names = cluster.volume("v", create=True), [f"{'x' * 200}{n}" for n in range(200)]
    volume.batch.put([(name, b"") for name in names])
    volume.snapshot("s")
    clones = [volume.clone(f"clone-{number}") for number in range(5)]
    limit_bytes = limit_to(cluster, 1.0)
    outcomes = [it for clone in clones for it in clone.batch.delete(names, return_exceptions=True)]
    assert "this delete would add rows" in str(outcomes[-1])
    assert len(list(clones[-1].list())) == len(names)
    with pytest.raises(QuotaExceeded):
        [volume.rollback("s") for _ in range(1000)]
    assert accounts(cluster)[1].metadata_bytes < 1.25 * limit_bytes


@pytest.mark.variations
@pytest.mark.parametrize("remedy", ["files", "changes_kept", "snapshot", "versions"])
def test_an_overdrawn_tenant_can_make_room(remedy):
    cluster = InProcess()
    volume = cluster.volume("v", create=True, changes_kept=10_000 * (remedy == "changes_kept"))
    if remedy == "versions":
        volume.objects.configure(versioning="enabled")
    names = [f"tree/{0 if remedy == 'changes_kept' else number}" for number in range(3000)]
    volume.batch.put([(name, bytes(300)) for name in names])
    if remedy == "snapshot":
        volume.snapshot("s")
    if remedy in ("snapshot", "versions"):
        volume.delete("tree", recursive=True)
    limit_to(cluster, 0.2)
    cluster.collect()
    with pytest.raises(QuotaExceeded):
        volume.put("file", b"")
    if remedy == "files":
        volume.truncate(names[0], 0)
        volume.batch.delete(names)
    elif remedy == "changes_kept":
        volume.update(changes_kept=10)
    elif remedy == "snapshot":
        volume.delete_snapshot("s")
    for _ in range(100):
        cluster.collect()
        for it in volume.objects.list_page(versions=True).objects if remedy == "versions" else ():
            volume.objects.delete(it.key, it.version)
    volume.put("file", b"")
    assert volume.info().files == 1 + (remedy == "changes_kept")
