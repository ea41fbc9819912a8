"""A read that is sent again leaves its records once, and no other read can pass for a retry."""

import pytest

import holdfast
from holdfast_kvstore.metadata.pool import Pool
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto.streams_pb2 import FetchReply, FetchRequest
from tests.support.metanode.framed_caller import Caller


@pytest.fixture
def lose_replies(monkeypatch):
    """After it is called, each read loses its first reply."""
    call, lost = Pool.call, []

    def lossy(pool, address, path, body, end_s):
        reply = call(pool, address, path, body, end_s)
        if path.endswith(("/Read", "/Fetch")) and body not in lost:
            lost.append(body)
            raise holdfast.Unavailable("the connection was lost")
        return reply

    return lambda: monkeypatch.setattr(Pool, "call", lossy) or lost


def test_a_read_and_a_fetch_whose_replies_are_lost_are_recorded_once(tenant, lose_replies):
    volume = tenant.cluster.volume("v", create=True, audit="all")
    topic = tenant.cluster.topic("events", create=True, partitions=1)
    topic.configure(audit="all")
    volume.put("a", b"1")
    topic.produce_many([holdfast.Record(b"a")])
    lost = lose_replies()
    assert volume.get("a") == volume.get("a") == b"1"
    assert len(list(topic.read(0, 0))) == 1
    assert len(lost) >= 3
    assert [it.action for it in tenant.records(category="read")] == ["Open", "Open", "Fetch"]


@pytest.fixture
def caller(tenant, audited_cluster):
    leader = audited_cluster.members.index(audited_cluster.leader())
    headers = {"holdfast-tenant": tenant.name, "holdfast-key": tenant.key}
    with Caller(audited_cluster.address.split(",")[leader], headers) as opened:
        yield opened


def test_a_number_that_is_used_again_hides_no_other_read(tenant, caller):
    volume, paths = tenant.cluster.volume("v", create=True, audit="all"), list("abcdefgh")
    volume.batch.put(dict.fromkeys(paths, b"1"))
    described = caller.call("Namespace/DescribeVolume", ns.VolumeRequest(name="v"))

    def read(path):
        request = ns.ReadBatch(client_id=b"always the same", sequence=1)
        request.operations.add(kind="OPEN", volume=ns.VolumeRecord.FromString(described).id)
        request.operations[0].path = path
        return caller.read(request).entry.inode.inline

    assert list(map(read, paths)) == [b"1"] * len(paths)
    volume.put("h", b"2")
    assert read("h") == b"2"
    assert [it.path for it in tenant.records(category="read")] == [*paths, "h"]


def test_a_number_that_is_used_again_hides_no_fetch_from_a_new_topic(tenant, caller):
    request = FetchRequest(client_id=b"always the same", sequence=1, max_bytes=1 << 20)
    request.items.add(topic="events", max_bytes=1 << 20)
    for content in (b"a", b"b", b"c"):
        topic = tenant.cluster.topic("events", create=True, partitions=1)
        topic.configure(audit="all")
        topic.produce_many([holdfast.Record(content)])
        assert FetchReply.FromString(caller.call("Streams/Fetch", request)).items[0].segments
        tenant.cluster.streams.delete("events")
    assert len(tenant.records(action="Fetch")) == 3
