"""Small files and appends of erasure-coded volumes and topics use the fitted size classes."""

import io
import random

import pytest

import holdfast
from holdfast._volumes.data import transfer
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_kvstore.objects.slices import CHUNK_BYTES, STANDARD_CLASSES
from holdfast_metanode.state.namespace import catalog
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from holdfast_proto import namespace_pb2 as ns
from tests.support.metanode.rig import MachineRig
from tests.support.patience import PATIENT

DATA = random.Random(1).randbytes(2 << 20)
SMALL = DATA[: 65 << 10]


def classes_of(volume, path):
    with volume._reader.open(path) as file:
        return [extent.size_class for extent in file.extents]


def test_every_writer_of_files_uses_a_fitted_class(volume):
    volume.put("put", SMALL)
    volume.put("streamed", io.BytesIO(SMALL))
    volume.batch.put({"batched": SMALL})
    volume.objects.put("object", SMALL)
    upload = volume.create_upload("uploaded")
    upload.put_part(1, SMALL)
    upload.complete()
    volume.batch.put({"appended": b"", "mounted": b""})
    volume.append("appended", SMALL)
    volume.posix.update(holdfast.FileRef("mounted"), [holdfast.FileWrite(0, SMALL)]).close()
    for entry in volume.list():
        (size_class,) = classes_of(volume, entry.path)
        assert (size_class >= STANDARD_CLASSES, volume.get(entry.path)) == (True, SMALL), entry.path


def test_another_client_reads_ranges_of_every_class_in_a_clone(flash_cluster, volume, volume_name):
    draw = random.Random(2)
    sizes = [size + step for size in CHUNK_BYTES for step in (-1, 0, 1, size // 2)]
    files = {str(size): DATA[-size:] for size in sizes}
    volume.batch.put(files)
    used = {size_class for path in files for size_class in classes_of(volume, path)}
    assert used >= set(range(STANDARD_CLASSES, len(CHUNK_BYTES)))
    with flash_cluster.connect(timeouts=PATIENT) as other:
        clone = other.volume(volume.clone(volume_name()).name)
        assert clone.batch.get(files) == list(files.values())
        for path, data in files.items():
            start, length = draw.randrange(len(data)), draw.randrange(len(data))
            assert clone.get(path, start, length) == data[start : start + length]
        assert clone.check().ok


def test_appends_to_a_topic_use_a_fitted_class(client, monkeypatch):
    classes, add = set(), transfer.Transfer.add

    def noting(self, size_class, *rest):
        classes.add(size_class)
        add(self, size_class, *rest)

    monkeypatch.setattr(transfer.Transfer, "add", noting)
    topic = client.topic("small-appends", create=True)
    for _ in range(3):
        topic.produce(SMALL, partition=0)
    assert min(classes) >= STANDARD_CLASSES
    assert [record.value for record in topic.read(0)] == [SMALL] * 3


def test_only_unshared_volumes_get_the_fitted_classes(in_process):
    record = ns.VolumeRecord(spaces=range(STANDARD_CLASSES))
    assert in_process.classes_to_write(record) == len(CHUNK_BYTES)
    assert in_process.classes_to_write(ns.VolumeRecord(spaces=range(4))) == 4
    shared = ns.VolumeRecord(spaces=record.spaces, home="eu")
    assert in_process.classes_to_write(shared) == STANDARD_CLASSES


@pytest.mark.full
@pytest.mark.process
def test_the_chunks_of_fitted_classes_are_collected():
    layout = holdfast.LocalLayout(data_nodes=4, arena_mib=32, flash_mib=128, gc_grace_s=5)
    with holdfast.LocalCluster(layout) as local, local.connect(timeouts=PATIENT) as cluster:

        def used_bytes():
            return sum(node.load.durable_used_bytes for node in local.admin.list_nodes().nodes)

        # The files have more size classes than an arena has extents.
        volume = cluster.volume("images", create=True)
        files = {f"all/{size}": DATA[:size] for size in range(64 << 10, 400 << 10, 8 << 10)}
        volume.batch.put(files)
        assert volume.batch.get(files) == list(files.values())
        wait_for("the nodes' reports", lambda: used_bytes() > 2 * volume.info().used_bytes, 60)
        volume.delete("all", recursive=True)
        wait_for("the collection", lambda: used_bytes() == 0, 60)


def test_raising_the_level_gives_existing_pools_the_fitted_classes():
    rig = MachineRig()
    rig.apply(raise_level=records.RaiseLevel(level=8))
    nodes = [rig.join(takes_durable=True) for _ in range(6)]
    for node in nodes:
        state = records.SetNodeState(node=node, incarnation=1, state=meta.NODE_STATE_UP)
        rig.apply(set_node_state=state)
    tenant = rig.create_tenant()
    principal = records.Principal(tenant_number=tenant.number)
    command = records.VolumeCommand(principal=principal, request=ns.VolumeRequest(name="old"))
    volume = rig.apply(create_volume=command).volume

    def may_allocate(size_class):
        shapes = [ns.SliceShape(size_class=size_class, chunks=1)]
        kind = ns.WriteOperation.ALLOCATE
        operation = ns.WriteOperation(kind=kind, volume=volume.id, path="file", shapes=shapes)
        batch = records.WriteFiles(
            principal=principal, operations=[operation], seed=bytes(16), grace_ms=1000
        )
        return bool(rig.apply(write_files=batch).batch.results[0].slices)

    assert not may_allocate(STANDARD_CLASSES)
    rig.apply(raise_level=records.RaiseLevel(level=9))
    assert may_allocate(len(CHUNK_BYTES) - 1)
    assert not may_allocate(len(CHUNK_BYTES))
    with rig.machine.view() as view:
        stored = catalog.get_volume(view.reader, tenant.number, "old")
        numbers = catalog.chunk_spaces(view.reader, stored)
        specs = [SpaceSpec.decode(view.space_of_number(tenant, it).spec) for it in numbers]
        assert view.counters().durable_spaces == len(CHUNK_BYTES)
    assert len(stored.spaces) == STANDARD_CLASSES
    assert tuple(spec.block_bytes for spec in specs) == CHUNK_BYTES
    terms = {(str(spec.redundancy), spec.write_quorum) for spec in specs[STANDARD_CLASSES:]}
    assert terms == {("ec:4+2", 5)}
