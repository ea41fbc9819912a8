"""Quotas, the change log, limits and garbage collection, in process and with a manual clock."""

import random
from dataclasses import replace

import pytest

import holdfast
from holdfast_kvstore.objects.limits import LAYERS_MAX, UPLOAD_LIFE_MS
from holdfast_kvstore.objects.slices import slice_id_of
from holdfast_metanode.commands.files import batch
from holdfast_metanode.state import tables
from holdfast_metanode.store import LmdbStore
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto.namespace_pb2 import WriteOperation
from tests.support.rounds import rounds
from tests.support.volumes.in_process import GRACE_MS, InProcess

MIB = 1 << 20
Kind = ns.WriteOperation


def stored_bytes(cluster):
    cluster.collect_all()
    return sum(map(len, cluster.chunks.values()))


def test_a_volume_quota_refuses_growth_before_any_upload(in_process):
    volume = in_process.volume("v", create=True, quota_bytes=10_000, quota_files=2)
    volume.put("a", bytes(9000))
    chunks = len(in_process.chunks)
    with pytest.raises(holdfast.QuotaExceeded, match="quota of 10000 bytes; 9000 are used"):
        volume.put("b", bytes(2000))
    assert len(in_process.chunks) == chunks
    for grow in (
        lambda: volume.append("a", bytes(1001)),
        lambda: volume.truncate("a", 10_001),
        lambda: volume.copy("a", "b"),
        lambda: volume.create_upload("b").put_part(1, bytes(1001)),
        lambda: volume.mkdir("c/d"),
    ):
        with pytest.raises(holdfast.QuotaExceeded):
            grow()
    volume.put("a", bytes(10_000))
    assert [(entry.path, entry.size) for entry in volume.list()] == [("a", 10_000)]


def test_a_tenant_quota_spans_volumes_clones_and_rollbacks(in_process):
    in_process.rig.apply(set_volume_quota=meta.VolumeQuotaRequest(name="t", quota_bytes=1000))
    one, two = (in_process.volume(name, create=True) for name in ("one", "two"))
    one.put("a", bytes(600))
    one.snapshot("full")
    for grow in (lambda: two.put("a", bytes(600)), lambda: one.clone("three")):
        with pytest.raises(holdfast.QuotaExceeded, match="the tenant"):
            grow()
    one.delete("a")
    two.put("a", bytes(600))
    with pytest.raises(holdfast.QuotaExceeded):
        one.rollback("full")
    in_process.delete_volume("two", force=True)
    one.rollback("full")
    assert one.get("a") == bytes(600)


def test_the_change_log_resumes_and_expires(in_process):
    volume = in_process.volume("v", create=True, changes_kept=4)
    etag = volume.put("a/f", b"1").etag
    volume.snapshot("s")
    volume.rename("a", "b")
    with pytest.raises(holdfast.AlreadyExists):
        volume.put("b/f", b"2", if_absent=True)
    volume.delete("b", recursive=True)
    volume.rollback("s")
    assert [(c.position, c.kind, c.path, c.source) for c in volume.changes()] == [
        (1, "put", "a/f", ""),
        (2, "rename", "b/", "a/"),
        (3, "delete", "b/", ""),
        (4, "rollback", "", "s"),
    ]
    followed = volume.changes(after=4, follow=True)
    assert volume.append("a/f", b"2").etag != etag
    assert next(followed).kind == "write"
    with pytest.raises(holdfast.Expired, match="keeps 4 changes"):
        volume.changes(after=0)
    assert [change.position for change in volume.changes()] == [2, 3, 4, 5]


def test_snapshots_are_read_only_and_deleted_volumes_stay_deleted(in_process):
    volume = in_process.volume("v", create=True)
    snapshot = volume.snapshot("s")
    with pytest.raises(holdfast.FailedPrecondition, match="read-only"):
        snapshot.put("a", b"")
    with pytest.raises(holdfast.NotEmpty, match="1 snapshots"):
        in_process.delete_volume("v")
    in_process.delete_volume("v", force=True)
    in_process.volume("v", create=True)
    for call in (
        lambda: volume.exists("a"),
        lambda: volume.put("a", b""),
        lambda: volume.snapshot("t"),
    ):
        with pytest.raises(holdfast.NotFound, match="deleted"):
            call()


def test_clones_of_an_unchanged_volume_add_no_layers(in_process):
    base = in_process.volume("base", create=True)
    base.put("a", b"shared")
    clones = [base.clone(f"agent-{number}") for number in range(LAYERS_MAX + 5)]
    assert clones[-1].get("a") == b"shared"


def test_a_large_tree_goes_at_once_and_is_swept_in_steps(in_process):
    volume = in_process.volume("v", create=True)
    volume.batch.put({f"tree/{number % 3}/{number}": b"x" for number in range(3000)})
    volume.delete("tree", recursive=True)
    assert list(volume.list()) == [] and volume.info().files > 2000
    assert in_process.collect() and 0 < volume.info().files < 2600
    in_process.collect_all()
    assert (volume.info().files, volume.info().used_bytes) == (0, 0)


def test_overwritten_files_are_compacted(in_process):
    volume, draw = in_process.volume("v", create=True), random.Random(1)
    data = bytearray(draw.randbytes(4 * MIB))
    volume.put("f", data)
    for _ in range(300):
        offset, patch = draw.randrange(len(data) - 5000), draw.randbytes(draw.randrange(1, 5000))
        data[offset : offset + len(patch)] = patch
        etag = volume.write("f", offset, patch).etag
    assert (volume.get("f"), volume.stat("f").etag) == (data, etag)
    assert stored_bytes(in_process) < 2 * len(data)
    assert len(in_process.rows(tables.SLICES)) < 120
    volume.truncate("f", 5000)
    assert stored_bytes(in_process) < MIB and volume.get("f") == data[:5000]


def test_abandoned_data_is_collected_and_cannot_be_committed(in_process):
    volume = in_process.volume("v", create=True)
    file = volume.open("late", "wb")
    file.write(bytes(8 * MIB))
    upload = volume.create_upload("multi")
    upload.put_part(1, bytes(4096))
    assert stored_bytes(in_process) == 4096
    with pytest.raises(holdfast.Expired, match="write it again"):
        file.close()
    in_process.rig.now_ms += UPLOAD_LIFE_MS
    assert stored_bytes(in_process) == volume.info().upload_bytes == 0
    assert list(volume.list()) == list(volume.uploads()) == []


def test_a_renewed_slice_is_kept_until_its_lease_ends(in_process):
    volume = in_process.volume("v", create=True)
    volume.put("f", bytes(4096))
    (slice_id,) = [key[1:] for key in in_process.rows(tables.SLICES)]
    volume.delete("f")
    expired = []
    for pause_ms in (GRACE_MS - 1, GRACE_MS - 1, GRACE_MS):
        in_process.rig.now_ms += pause_ms
        expired.append(bool(in_process.write(Kind(kind=Kind.RENEW, slices=[slice_id])).slices))
    assert expired == [False, False, True]


def test_a_full_metadata_store_still_takes_deletes(in_process):
    volume = in_process.volume("v", create=True)
    volume.put("a", b"")
    number = volume._id
    operations = [Kind(kind=kind, volume=number, path="a") for kind in (Kind.PUT, Kind.DELETE)]
    results = in_process.apply_batch(operations, store_full=True).results
    assert [result.error.code for result in results] == ["storage_full", ""]


def test_a_tenant_with_volumes_cannot_be_deleted(in_process):
    in_process.volume("v", create=True).put("a", bytes(5000))
    deletion = records.DeleteTenant(name="t")
    assert "1 volumes" in in_process.rig.refusal(delete_tenant=deletion).message
    in_process.delete_volume("v", force=True)
    in_process.rig.apply(delete_tenant=deletion)
    in_process.collect_all()
    assert in_process.rows(tables.SPACES) == in_process.rows(tables.SLICES) == {}


def test_a_bug_in_an_operation_undoes_its_batch_and_spares_the_member(
    dict_transfers, tmp_path, monkeypatch
):
    cluster = InProcess(LmdbStore(tmp_path, 64 << 20))
    volume = cluster.volume("v", create=True)
    broken = replace(batch.FILE_OPERATIONS[WriteOperation.MKDIR], handler=lambda *_: 1 / 0)
    monkeypatch.setitem(batch.FILE_OPERATIONS, WriteOperation.MKDIR, broken)
    with pytest.raises(holdfast.Internal, match="nothing was changed"):
        cluster.apply_batch(
            [Kind(kind=k, volume=volume._id, path="a") for k in (Kind.PUT, Kind.MKDIR)]
        )
    volume.put("b", b"")
    assert [entry.path for entry in volume.list()] == ["b"]
    cluster.rig.store.close()


@pytest.mark.full
def test_arbitrary_operations_are_applied_or_refused_without_a_change(dict_transfers, tmp_path):
    cluster, draw = InProcess(LmdbStore(tmp_path, 256 << 20)), random.Random(7)
    number = cluster.volume("v", create=True)._id
    texts = ["", "a", "b", "a/", "a/b", "/", "..", "a//", "\0", "x" * 600, "y" * 1024, "z" * 3000]
    numbers = [0, 1, 5, 1024, 4096, 1 << 40, (1 << 64) - 1]
    slices, uploads = [b"", bytes(16), bytes(600)], ["", "é" * 32]
    for _ in range(rounds(2500, 50_000)):
        fields = {
            "source": draw.choice(texts),
            "inline": bytes(draw.choice([1, 1024, 1025])),
            "pieces": [{"slice": draw.choice(slices[-4:]), "length": draw.choice(numbers[:5])}],
            "attributes": {"mode": draw.choice(numbers[:5]), "mtime_ns": -(1 << 63)},
            "if_absent": True,
            "offset": draw.choice(numbers),
            "size": draw.choice(numbers),
            "source_volume": draw.choice(numbers),
            "recursive": True,
            "shapes": [{"size_class": draw.randrange(6), "chunks": draw.choice(numbers[:4])}],
            "slices": [draw.choice(slices)],
            "part": draw.choice(numbers[:5]),
            "parts": [{"number": draw.choice(numbers[:5])}],
        }
        chosen = {name: value for name, value in fields.items() if draw.random() < 0.35}
        upload, path = draw.choice(uploads[-2:]), draw.choice(texts)
        operation = Kind(kind=draw.randrange(20), volume=number, path=path, upload=upload, **chosen)
        before = cluster.rows(tables.VOLUMES)
        (result,) = cluster.apply_batch([operation]).results
        assert not result.error.code or cluster.rows(tables.VOLUMES) == before
        slices += map(slice_id_of, result.slices) if operation.kind == Kind.ALLOCATE else ()
        uploads += [record.id for record in result.uploads]
    cluster.check_references()
    cluster.delete_volume("v", force=True)
    cluster.collect_all()
    assert cluster.rows(tables.LAYER_ROWS) == cluster.rows(tables.SLICES) == {}
    cluster.rig.store.close()
