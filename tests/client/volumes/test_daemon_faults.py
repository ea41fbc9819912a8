"""Volumes on real daemons: garbage collection, a full cluster, and lost nodes."""

import random

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.objects.slices import slice_id_of
from holdfast_proto import namespace_pb2 as ns
from tests.support.patience import PATIENT
from tests.support.volumes.usage import durable_bytes

pytestmark = pytest.mark.process
MIB = 1 << 20


def test_space_comes_back_but_not_from_an_open_reader_and_a_full_cluster_says_so():
    layout = holdfast.LocalLayout(arena_mib=64, flash_mib=64, gc_grace_s=6, down_after_ms=15_000)
    data = random.Random(0).randbytes(6 * MIB)
    with holdfast.LocalCluster(layout) as local, local.connect(timeouts=PATIENT) as cluster:
        volume = cluster.volume("v", create=True)
        volume.put("open", data)
        with pytest.raises(holdfast.StorageFull, match="no free flash"):
            volume.put("open", data * 12)
        assert volume.get("open") == data
        with volume.open("open") as reader:
            volume.delete("open")
            wait_for("the report of a full node", lambda: durable_bytes(local) > 20 * MIB, 60)
            # The abandoned upload is kept twice as long as the deleted file would have been.
            wait_for("the collection of the upload", lambda: durable_bytes(local) < 9 * MIB, 120)
            assert reader.read() == data
        wait_for("the collection of the file", lambda: durable_bytes(local) < MIB, 120)
        volume.put("again", data * 4)


def test_a_volume_stays_writable_without_a_data_node_and_the_leader():
    layout = holdfast.LocalLayout(data_nodes=3, metadata_nodes=3, arena_mib=64, flash_mib=64)
    files = {f"{size}": random.Random(size).randbytes(size) for size in (10, 5000, 2 * MIB + 1)}
    with holdfast.LocalCluster(layout) as local, local.connect(timeouts=PATIENT) as cluster:
        volume = cluster.volume("v", create=True)
        assert volume.redundancy == "mirror:3"
        with pytest.raises(holdfast.FailedPrecondition, match="at least 5 running data nodes"):
            cluster.volume("wide", create=True, redundancy="ec:4+2")
        volume.batch.put({f"before/{name}": data for name, data in files.items()})
        local.data_nodes[0].kill()
        local.leader().kill()
        volume.batch.put({f"after/{name}": data for name, data in files.items()})
        for folder in ("before", "after"):
            assert volume.batch.get(f"{folder}/{name}" for name in files) == list(files.values())
        single = cluster.volume("single", create=True, redundancy="single")
        single.copy("before/10", "small", source_volume=volume)
        assert single.get("small") == files["10"]


def test_check_names_a_file_with_a_lost_chunk_and_copies_cross_redundancies(
    client, volume, volume_name
):
    data = random.Random(1).randbytes(9000)
    volume.put("whole", data, metadata={"a": "b"})
    mirrored = client.volume(volume_name(), create=True, redundancy="mirror:2")
    assert mirrored.copy("whole", "copy", source_volume=volume).metadata == {"a": "b"}
    assert mirrored.get("copy") == data
    kind, namespace = ns.WriteOperation, client._namespace()
    shapes = [{"size_class": 0, "chunks": 1}]
    (unwritten,) = namespace.write(
        kind(kind=kind.ALLOCATE, volume=volume._id, shapes=shapes)
    ).slices
    pieces = [{"slice": slice_id_of(unwritten), "length": 2000}]
    namespace.write(kind(kind=kind.PUT, volume=volume._id, path="lost", pieces=pieces))
    with pytest.raises(holdfast.Corrupt, match="lost or damaged"):
        volume.get("lost")
    assert [path for path, _ in volume.check().problems] == ["lost"]


@pytest.mark.full
def test_deletes_free_the_blocks_of_a_node_that_moved_back_in_its_groups():
    """The wide space keeps every node in every group, so no node releases a whole group."""
    layout = holdfast.LocalLayout(data_nodes=4, arena_mib=64, flash_mib=64, down_after_ms=15_000)
    keys = [bytes([number]) for number in range(64)]
    durable = {"block_bytes": 4096, "storage_class": "durable", "create": True}
    with holdfast.LocalCluster(layout) as local, local.connect(timeouts=PATIENT) as cluster:
        cluster.space("wide", redundancy="ec:2+2", **durable)
        space = cluster.space("narrow", redundancy="mirror:2", **durable)
        blocks = space.allocate(64 * 4096).blocks()
        wait_for("the puts", lambda: space.put(keys, blocks).all_kept, 60)
        local.admin.set_node_weight(1, local.admin.list_nodes().nodes[0].weight / 8)
        wait_for("surplus replicas", lambda: durable_bytes(local) > 2 * 64 * 4096, 60)
        local.wait_for_nodes(4)
        wait_for("the deletes", lambda: space.delete(keys).count_of(holdfast.Status.MISS) == 64, 60)
        local.restart()  # makes every node compare its groups
        wait_for("the return of the space", lambda: durable_bytes(local) == 0, 45)
