"""Access keys that are limited to topics, also in the hands of a modified client."""

import contextlib

import pytest

import holdfast
from holdfast._meta import metadata_methods as methods
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.objects import extents
from holdfast_kvstore.streams.batches import SUMMARY, summarize
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import streams_pb2 as pb
from tests.support.streams.batches import batch, reasons, values
from tests.support.volumes.limited_keys import denied, limited  # noqa: F401

LARGE = bytes(20_000)


def slices_of(cluster, name):
    request = pb.FetchRequest(items=[{"topic": name, "max_bytes": 1 << 20}], max_bytes=1 << 20)
    (item,) = cluster._namespace().call(methods.FETCH, request).items
    return {each.slice_id for segment in item.segments for each in extents.unpack(segment.extent)}


def test_a_key_is_confined_to_its_topics(client, new_topic, volume, limited):  # noqa: F811
    mine, other = new_topic(), new_topic()
    client.streams.append([(it.name, 0, batch(LARGE)) for it in (mine, other)])
    client.streams.commit_offsets("shared", {(it.name, 0): 1 for it in (mine, other)})
    cluster = limited(topics=[mine.name])
    assert cluster.topics() == [mine.name] and cluster.volumes() == cluster.spaces() == []
    assert cluster.topic(mine.name).produce(LARGE) == (0, 1)
    assert values(cluster.topic(mine.name).read(0)) == [LARGE, LARGE]
    assert slices_of(cluster, mine.name).isdisjoint(slices_of(client, other.name))
    refused = [
        *cluster.streams.append([(other.name, 0, batch(b"x"))]),
        *cluster.streams.append([(other.name, 0, batch(LARGE))]),
        *cluster.streams.fetch([(other.name, 0, 0, 1), ("absent", 0, 0, 1)]),
        *cluster.streams.commit_offsets("shared", {(other.name, 0): 0}).values(),
    ]
    assert reasons(refused) == ["permission_denied"] * 5
    denied(
        lambda: cluster.topic(other.name),
        lambda: cluster.volume(volume.name),
        lambda: cluster.space("any"),
        lambda: cluster.delete_topic(mine.name),
        lambda: cluster.topic(mine.name).configure(retention_ms=0),
        lambda: cluster.streams.offset_for_time(other.name, 0, 0),
        lambda: cluster.streams.delete_group("shared", other.name),
    )
    assert [it.topic for it in cluster.streams.committed("shared")] == [mine.name]
    cluster.streams.delete_group("shared")
    assert [it.topic for it in client.streams.committed("shared")] == [other.name]

    def audited():
        found = {(it.action, it.outcome) for it in client.audit.records() if other.name in repr(it)}
        return found >= {("CreateTopic", "done"), ("Fetch", "denied"), ("AppendRecords", "denied")}

    wait_for("the audit records", audited, 60)


def test_actions_and_groups_narrow_a_key_and_other_keys_get_no_topics(new_topic, limited):  # noqa: F811
    name = new_topic().name
    writer = limited(topics=[name], actions=["write"])
    reader = limited(topics=["topic-*"], groups=["team-*"], actions=["read"])
    writer.topic(name).produce(LARGE)
    consumer = reader.topic(name).consumer(group="team-a")
    assert values(consumer.poll()) == [LARGE]
    consumer.commit()
    assert writer.streams.groups() == [] and reader.streams.groups(name) == ["team-a"]
    assert reasons(reader.streams.commit_offsets("other", {(name, 0): 0}).values()) == ["group"]
    of_volumes = limited(volumes=["*"])
    assert of_volumes.topics() == []
    denied(
        lambda: list(writer.topic(name).read(0)),
        lambda: writer.streams.check_group("team-a"),
        lambda: writer.topic(name).delete_records(0),
        lambda: reader.topic(name).produce("x"),
        lambda: reader.streams.committed("other"),
        lambda: reader.streams.membership("other"),
        lambda: reader.streams.store_membership("other", b"forged"),
        lambda: of_volumes.topic(name),
        lambda: of_volumes.streams.check_group("team-a"),
    )


def test_a_slice_cannot_be_attached_to_another_topic_or_a_file(client, new_topic, volume):
    source, target, data = new_topic(), new_topic(), batch(LARGE)
    staged = client.streams.stage([(source.name, 0, data)])
    pieces, kind = staged._parts[0].operation.pieces, ns.WriteOperation
    summary = SUMMARY.pack(*summarize(0, data))
    theft = kind(kind=kind.APPEND_RECORDS, path=target.name, batches=summary, pieces=pieces)
    as_file = kind(kind=kind.PUT, volume=volume._id, path="stolen", pieces=pieces)
    for is_committed in (False, True):
        assert reasons(client._namespace().write_all([theft, as_file])) == ["expired"] * 2
        with pytest.raises(holdfast.InvalidArgument) if is_committed else contextlib.nullcontext():
            assert reasons(client.streams.commit(staged)) == [0]
