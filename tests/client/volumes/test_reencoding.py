"""Changes of redundancy on real daemons."""

import json
import random
from contextlib import contextmanager
from functools import partial

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.exit_codes import ExitCode
from holdfast_kvstore.cluster.redundancy import Redundancy
from tests.support import shared_cluster
from tests.support.client.command_runner import runner
from tests.support.metanode.backups import restore
from tests.support.patience import PATIENT

pytestmark = [pytest.mark.process, pytest.mark.slow]
MIB = 1 << 20
GRACE_S = 3
SIZES = (10, 5_000, 70_000, 300_000, 2 * MIB + 1)
FILES = {f"d/{size}": random.Random(size).randbytes(size) for size in SIZES}
DATA = random.Random(0).randbytes(9 * MIB)


def layout(**settings):
    sizes = {"arena_mib": 32, "flash_mib": 512, "gc_grace_s": GRACE_S, "down_after_ms": 15_000}
    return holdfast.LocalLayout(**sizes | settings)


@pytest.fixture(scope="module")
def running(daemons):
    with holdfast.LocalCluster(layout(data_nodes=4, encryption=True)) as local:
        yield local


@pytest.fixture
def tenant(running, request):
    """A tenant of its own, so that its pools and its account are the test's."""
    name = f"t{abs(hash(request.node.name))}"
    key = running.admin.create_tenant(name).api_key
    connect = partial(holdfast.connect, running.address, tenant=name, timeouts=PATIENT)
    with connect(key=key) as cluster:
        yield Tenant(running, name, cluster, partial(connect, key=key))
    shared_cluster.restore(running)


class Tenant:
    def __init__(self, local, name, cluster, connect):
        self.local, self.name, self.cluster, self.connect = local, name, cluster, connect

    def stored_bytes(self):
        (info,) = (it for it in self.local.admin.list_tenants() if it.name == self.name)
        return info.account.stored_bytes

    def wait_for_stored(self, nbytes):
        wait_for(f"{nbytes} stored bytes", lambda: self.stored_bytes() == nbytes, 90)


def finish(describe):
    wait_for("the change", lambda: describe().reencoding is None, 120)


def kill_after_repair(local, *indices):
    """Puts end at their write quorum, so a slow node may lack a copy until the next repair. A node
    that has restarted must also catch up before it serves gets without its peers."""

    def is_whole():
        found = local.admin.scan().summary
        return not (found.degraded_chunks or found.unavailable_chunks)

    if not is_whole():
        local.data_nodes[indices[0]].restart()  # A new cluster map starts a repair.
        local.wait_for_nodes(len(local.data_nodes), 120)
        wait_for("the repair", is_whole, 120)
    marks = [it.config_path.parent / "state" / "catching-up" for it in local.data_nodes]
    wait_for("the nodes to catch up", lambda: not any(it.exists() for it in marks), 120)
    for index in indices:
        local.data_nodes[index].kill()


def check_files(volume, files=FILES):
    assert volume.batch.get(list(files)) == list(files.values())


@contextmanager
def blind_client(tenant):
    """It never asks where chunks have gone, so it shows what the spaces that it knows hold."""
    with tenant.connect() as cluster:
        namespace = cluster._namespace()
        read = namespace.reads._send

        def send_reads(operations):
            for operation in operations:
                if operation.kind == operation.LOCATE:
                    operation.kind = operation.KIND_UNSPECIFIED
            return read(operations)

        namespace.reads._send = send_reads
        yield cluster


def test_everything_in_a_volume_survives_two_lost_nodes_afterwards(tenant):
    volume = tenant.cluster.volume("v", create=True, redundancy="single")
    volume.objects.configure(versioning="enabled")
    first = volume.objects.put("versioned", DATA[:40_000])
    volume.objects.put("versioned", DATA[:50_000])
    volume.batch.put(FILES)
    snapshot = volume.snapshot("before")
    volume.objects.delete("versioned", version=first.version)
    volume.put("d/5000", DATA[:6_000])
    upload = volume.create_upload("uploaded")
    upload.put_part(1, DATA[:100_000])
    with tenant.connect() as other, blind_client(tenant) as old:
        stale, blind = other.volume("v"), old.volume("v")
        for number in range(4):  # A run of small puts leaves spare slices of the old pool.
            stale.put(f"run/{number}", DATA[:9_000])
        with stale.open("d/300000") as reader, stale.open("streamed", "wb") as writer:
            writer.write(DATA)
            info = volume.update(redundancy="ec:2+2")
            assert (info.redundancy, info.reencoding.source) == ("ec:2+2", "single")
            stale.put("run/4", DATA[:9_000])
            writer.write(DATA)
            finish(volume.info)
            writer.close()
            stale.put("late", DATA[:700_000])
            for path in ("d/300000", "run/4", "streamed"):
                wait_for(f"the end of the old copy of {path}", partial(is_gone, blind, path), 90)
            assert reader.read() == FILES["d/300000"]
        assert [it.redundancy for it in volume.snapshots()] == ["ec:2+2"]
        assert not tenant.local.admin.scan().summary.lost_chunks
        kill_after_repair(tenant.local, 0, 1)
        check_files(stale, FILES | {"d/5000": DATA[:6_000], "streamed": DATA * 2})
        check_files(stale, {"late": DATA[:700_000], "run/4": DATA[:9_000]})
    check_files(snapshot)
    with snapshot.objects.open("versioned", first.version) as file:
        assert file.read() == DATA[:40_000]
    upload.complete()
    assert volume.get("uploaded") == DATA[:100_000]


def is_gone(volume, path):
    """Returns whether the start of a file is no longer in the spaces that `volume` knows."""
    try:
        with volume.open(path) as file:
            file.read(1)
    except (holdfast.Corrupt, holdfast.NotFound):
        return True
    except holdfast.Unavailable as error:  # The spaces are removed with their last chunks.
        return "refused to serve" in error.message
    return False


@pytest.mark.full
def test_a_clone_keeps_its_own_redundancy_and_the_tenant_pays_for_what_is_stored(tenant):
    cluster = tenant.cluster
    volume = cluster.volume("v", create=True, redundancy="mirror:3")
    volume.put("shared", DATA[: 2 * MIB])
    clone = volume.clone("clone")
    volume.put("own", DATA[:MIB])
    volume.put("copied", DATA[: 4 * MIB])
    sibling = cluster.volume("sibling", create=True, redundancy="mirror:3")
    sibling.copy("copied", "copy", source_volume=volume)
    volume.update(redundancy="single")
    finish(volume.info)
    tenant.wait_for_stored((7 + 3 * 6) * MIB)
    assert (volume.info().used_bytes, clone.info().redundancy) == (7 * MIB, "mirror:3")
    kill_after_repair(tenant.local, 0, 1)
    with blind_client(tenant) as old:
        assert old.volume("clone").get("shared") == DATA[: 2 * MIB]
        assert old.volume("sibling").get("copy") == DATA[: 4 * MIB]
    shared_cluster.restore(tenant.local)
    cluster.delete_volume("clone", force=True)
    sibling.delete("copy")
    tenant.wait_for_stored(7 * MIB)
    assert volume.check().ok
    cluster.delete_volume("v", force=True)
    tenant.wait_for_stored(0)


def test_a_change_waits_for_room_and_can_be_changed_again(tenant):
    volume = tenant.cluster.volume("v", create=True, redundancy="single")
    files = {f"{number}": DATA[number * MIB :][:MIB] for number in range(4)}
    volume.batch.put(files)
    tenant.local.admin.set_tenant_limits(tenant.name, storage_bytes=11 * MIB)
    volume.update(redundancy="mirror:3")
    wait_for("the problem", lambda: "storage limit" in volume.info().reencoding.problem, 60)
    change = volume.info().reencoding
    assert (change.done_bytes, change.total_bytes) == (2 * MIB, 4 * MIB)
    (item,) = (it for it in tenant.local.admin.weak_data().items if it.tenant == tenant.name)
    assert "storage limit" in item.problem
    clone = volume.clone("clone")
    assert clone.info().reencoding.source == "single"
    for each in (volume, clone):
        assert each.update(redundancy="ec:2+2").reencoding.source == "single"
    tenant.local.admin.set_tenant_limits(tenant.name, storage_bytes=0)
    for each in (volume, clone):
        finish(each.info)
        check_files(each, files)
    tenant.wait_for_stored(4 * 4 * Redundancy.parse("ec:2+2").chunk_bytes(MIB))


def test_the_source_of_a_repeated_change_is_the_weakest_that_data_may_have(tenant):
    volume = tenant.cluster.volume("v", create=True, redundancy="mirror:3")
    volume.put("first", DATA[:MIB])
    tenant.local.admin.set_tenant_limits(tenant.name, storage_bytes=3 * MIB)  # No change ends.
    assert volume.update(redundancy="mirror:2").reencoding.source == "mirror:3"
    assert volume.update(redundancy="ec:2+2").reencoding.source == "mirror:2"
    assert volume.update(redundancy="mirror:2").reencoding.source == "ec:2+2"


@pytest.mark.full
def test_a_topic_is_re_encoded_while_it_is_written_and_merged(tenant):
    topic = tenant.cluster.topic("t", create=True, partitions=1, redundancy="single")
    values = [
        DATA[number : number + size] for number, size in enumerate([100, 40_000, 900_000] * 4)
    ]
    for value in values[:6]:
        topic.produce(value)
    with tenant.connect() as other:
        stale = other.topic("t")
        stale.produce(values[6])
        assert topic.configure(redundancy="mirror:3").reencoding.source == "single"
        stale.produce(values[7])
        for value in values[8:]:
            topic.produce(value)
        assert [record.value for record in topic.read(0)] == values
        assert [record.value for record in stale.read(0)] == values
        finish(partial(tenant.cluster.streams.describe, "t"))
        kill_after_repair(tenant.local, 0, 1)
        assert [record.value for record in stale.read(0)] == values


@pytest.mark.full
@pytest.mark.parametrize("way", ["put", "stage"])
def test_a_client_from_before_the_change_fits_its_small_files_too(tenant, way):
    volume = tenant.cluster.volume("v", create=True, redundancy="single")
    small = DATA[: 65 << 10]

    def cost(opened, path):
        tenant.wait_for_stored(0)
        if way == "put":
            opened.put(path, small)
            nbytes = tenant.stored_bytes()
            opened.delete(path)
            return nbytes
        with opened.posix.stage(path, small):
            return tenant.stored_bytes()

    with tenant.connect() as other:
        stale = other.volume("v")
        volume.update(redundancy="ec:2+2")
        fitted = cost(tenant.cluster.volume("v"), "fresh")
        assert cost(stale, "first") > fitted
        assert (cost(stale, "second"), cost(volume, "updater")) == (fitted, fitted)


def test_refusals_change_nothing_and_a_change_is_audited(tenant):
    cluster = tenant.cluster
    volume = cluster.volume("v", create=True, redundancy="mirror:2")
    with pytest.raises(holdfast.FailedPrecondition, match="at least 5 running data nodes"):
        volume.update(redundancy="ec:4+2", quota_files=7)
    with pytest.raises(holdfast.FailedPrecondition, match="on 5 hosts, and the cluster has 4"):
        volume.update(redundancy="ec:3+2")
    with pytest.raises(holdfast.InvalidArgument, match=r"use ec:2\+2"):
        volume.update(redundancy="ec:2+1")
    with tenant.connect(key=cluster.keys.create(actions=["read", "write"]).token) as writer:
        with pytest.raises(holdfast.PermissionDenied):
            writer.volume("v").update(redundancy="mirror:3")
    with tenant.connect(key=cluster.keys.create(actions=["manage"]).token) as manager:
        with pytest.raises(holdfast.PermissionDenied, match="lowering the redundancy"):
            manager.volume("v").update(redundancy="single")
        info = volume.update(redundancy="mirror:2")
        assert (info.redundancy, info.reencoding, info.quota_files) == ("mirror:2", None, 0)
        manager.volume("v").update(redundancy="mirror:3")
    assert any("redundancy=mirror:2->mirror:3" in it.detail for it in cluster.audit.records())


def test_doctor_names_the_command_that_fixes_weak_data(running, tmp_path):
    run = runner(running, tmp_path / "context.toml")
    run("volume", "create", "weak", "--redundancy", "single")
    run("topic", "create", "weak", "--redundancy", "mirror:2")
    run("volume", "create", "strong", "--redundancy", "mirror:3")

    def advice():
        found = json.dumps(json.loads(run("doctor", "--json", expect=None).stdout))
        return [
            it.split()[1:] for it in found.split("`") if it.startswith("holdfast --tenant local")
        ]

    commands = advice()
    assert [" ".join(it[2:]) for it in commands] == [
        f"{kind} update weak --redundancy ec:2+2" for kind in ("volume", "topic")
    ]
    for command in commands:
        assert "ec:2+2" in run(*command, "--wait").stdout
    assert advice() == []
    assert json.loads(run("volume", "describe", "weak", "--json").stdout)["reencoding"] is None
    run("volume", "update", "weak", "--redundancy", "ec:8+2", expect=ExitCode.FAILED)


@pytest.mark.full
def test_a_change_waits_for_an_absent_node_and_outlasts_its_leader():
    with (
        holdfast.LocalCluster(layout(data_nodes=3, metadata_nodes=3)) as local,
        local.connect(timeouts=PATIENT) as cluster,
    ):
        volume = cluster.volume("v", create=True, redundancy="single")
        files = {f"{number}": DATA[number:][:70_000] for number in range(40)}
        volume.batch.put(files)
        local.data_nodes[0].stop()
        volume.update(redundancy="mirror:2")
        wait_for("the problem", lambda: volume.info().reencoding.problem, 90)
        local.leader().kill()
        local.data_nodes[0].start()
        finish(volume.info)
        kill_after_repair(local, 1)
        check_files(volume, files)


@pytest.mark.full
def test_a_change_copies_what_an_absent_node_does_not_hold(tenant):
    volume = tenant.cluster.volume("v", create=True, redundancy="single")
    files = {f"{number}": DATA[number:][: 16 << 10] for number in range(80)}
    volume.batch.put(files)
    tenant.local.data_nodes[0].stop()
    volume.update(redundancy="mirror:2")
    wait_for("the problem", lambda: volume.info().reencoding.problem, 90)
    change = volume.info().reencoding
    assert "nodes that are down" in change.problem
    assert change.total_bytes // 3 < change.done_bytes < change.total_bytes
    shared_cluster.restore(tenant.local)
    finish(volume.info)
    kill_after_repair(tenant.local, 1)
    check_files(volume, files)


@pytest.mark.full
def test_a_change_follows_the_maps_that_a_wider_code_causes():
    with (
        holdfast.LocalCluster(layout(data_nodes=6)) as local,
        local.connect(timeouts=PATIENT) as cluster,
    ):
        volume = cluster.volume("v", create=True, redundancy="single")
        files = {f"{number}": DATA[number:][: SIZES[number % 4 + 1]] for number in range(80)}
        volume.batch.put(files)
        volume.update(redundancy="ec:4+2")

        def has_finished():
            change = volume.info().reencoding
            assert change is None or not change.problem
            return change is None

        wait_for("the change", has_finished, 120)
        check_files(volume, files)


@pytest.mark.full
def test_a_backup_from_before_the_change_keeps_the_former_copies(tmp_path):
    with holdfast.LocalCluster(layout(data_nodes=2)) as local:
        with local.connect(timeouts=PATIENT) as cluster:
            volume = cluster.volume("v", create=True, redundancy="single")
            volume.batch.put(FILES)
            local.admin.backups.create(tmp_path / "backup")
            volume.update(redundancy="mirror:2")
            wait_for("the hold", lambda: local.admin.status().backups[0].held_bytes > 2 * MIB, 90)
            tenant = Tenant(local, local.tenant, cluster, None)
            nbytes = tenant.stored_bytes()
            volume.put("marker", DATA[:MIB])
            volume.delete("marker")
            tenant.wait_for_stored(nbytes)  # A whole grace period has passed.
            summary = local.admin.scan().summary
            assert not (summary.lost_chunks or summary.lost_held_chunks or summary.orphaned_bytes)
        restore(local, tmp_path / "backup")
        with local.connect(timeouts=PATIENT) as cluster:
            assert cluster.volume("v").redundancy == "single"
            check_files(cluster.volume("v"))
