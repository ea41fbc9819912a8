"""Diffs and merges through the gRPC gateway."""

from holdfast_proto import review_pb2 as pb
from holdfast_proto.review_pb2_grpc import ReviewStub
from tests.support.gateways.storage_client import CALL_S, fails


def test_a_clone_is_compared_in_pages_and_merged(storage):
    stub, clone = ReviewStub(storage.channel), f"{storage.volume}-clone"
    options = {"metadata": storage.metadata, "timeout": CALL_S}

    def merge(**fields):
        return stub.Merge(pb.MergeCloneRequest(volume=clone, **fields), **options)

    storage.Put(path="old", data=b"old")
    storage.CloneVolume(clone=clone)
    storage.Rename(volume=clone, source="old", path="new")
    storage.Put(volume=clone, path="both", data=b"clone")
    storage.Put(path="both", data=b"origin")

    first = stub.Diff(pb.DiffRequest(volume=clone, limit=1), **options)
    rest = stub.Diff(pb.DiffRequest(volume=clone, token=first.next_token), **options)
    found = [
        (it.kind, it.source, it.path, it.size) for it in (*first.differences, *rest.differences)
    ]
    assert found == [("added", "", "both", 5), ("renamed", "old", "new", 3)]
    assert not rest.next_token
    between = stub.Diff(
        pb.DiffRequest(volume=storage.volume, later=clone, paths=["both"]), **options
    )
    assert [it.kind for it in between.differences] == ["changed"]

    with fails("FAILED_PRECONDITION", "merge_conflict", "'both' is added on both sides"):
        merge()
    assert merge(dry_run=True).conflicts == {"both": "added on both sides"}
    with fails("INVALID_ARGUMENT", "invalid_argument", "prefer"):
        merge(prefer="theirs")
    assert merge(prefer="clone", reviewed=first.state).changes == 2
    assert [storage.Get(path=it).data for it in ("both", "new")] == [b"clone", b"old"]

    for volume in (storage.volume, clone):
        storage.Put(volume=volume, path="both", data=volume.encode())
    storage.Put(path="theirs", data=b"")
    incoming = stub.Diff(pb.DiffRequest(volume=clone, incoming=True, exclude=["t*"]), **options)
    assert [it.path for it in incoming.differences] == ["both"]
    assert stub.Resolve(pb.ResolveRequest(volume=clone, paths=["both"]), **options).conflict_count
    assert stub.Pull(pb.MergeCloneRequest(volume=clone), **options).changes == 1
    assert merge(delete=True).changes == 1 and storage.Get(path="both").data == clone.encode()
