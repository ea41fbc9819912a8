"""A log from below feature level 9 gives the rows of its release."""

from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from tests.support.volumes.in_process import InProcess


def test_metadata_times_and_links_change_only_with_level_9(dict_transfers):
    cluster = InProcess(level=8)
    data = cluster.volume("data", create=True)
    objects = data.objects.following_links
    data.put("old/file", b"one", metadata={"md5": "1"})
    assert data.append("old/file", b"two").metadata == {"md5": "1"}
    data.set_attributes("old/file", mtime_ns=5)
    data.rename("old", "new")
    data.link("new/file", "hard")
    data.symlink("new/file", "soft")
    for path in ("new", "hard"):
        query = ns.ReadOperation(kind=ns.ReadOperation.STAT, volume=data._id, path=path)
        assert data._namespace.read(query).entry.inode.moved_at_ms == 0

    cluster.rig.apply(raise_level=records.RaiseLevel(level=9))
    assert objects.stat("hard").mtime_ns > 5 and objects.stat("soft").size == 6
    assert data.batch.resolve(["soft"]) == ["new/file"]
    assert data.append("new/file", b"three").metadata == {}
