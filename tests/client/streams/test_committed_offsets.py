"""What limits committed offsets, when they expire, and negative ones."""

import pytest

import holdfast
from holdfast_kvstore.streams import limits
from holdfast_metanode.state import tables
from holdfast_metanode.state.streams import offsets
from holdfast_proto import accounts_pb2
from holdfast_proto.streams_pb2 import GroupMembership
from tests.support.kafka.group_requests import subscription
from tests.support.streams.batches import reasons, values
from tests.support.streams.in_process import WithTopics, world

__all__ = ["world"]
DAY_MS = 86_400_000


def commit(world, group, partitions=1, offset=0, metadata=""):
    places = {("t", it): (offset, metadata) for it in range(partitions)}
    return reasons(world.streams.commit_offsets(group, places, with_negative=True).values())


def members(*topics):
    record = GroupMembership(protocol_type="consumer")
    record.members.add(protocols=["range"], metadata=[subscription(topics)])
    return record.SerializeToString()


def pass_time(world, time_ms):
    for _ in range(20):
        world.wait(time_ms // 20)


def test_only_the_tenants_limit_refuses_a_group_and_the_others_still_advance(world):
    world.topic(partitions=1024)
    metadata = "m" * limits.METADATA_BYTES_MAX
    limit = accounts_pb2.UpdateTenantRequest(name="t", metadata_limit_bytes=44 << 20)
    world.rig.apply(update_tenant=limit)
    failed = [commit(world, f"group-{n}", 1024, metadata=metadata) for n in range(6)]
    assert not any(failed)  # The last one has begun below the limit.
    assert commit(world, "new") == ["metadata_limit"]
    assert not commit(world, "group-0", offset=1, metadata=metadata)
    world.streams.configure("t", offsets_retention_ms=DAY_MS)
    pass_time(world, 2 * DAY_MS)
    assert not commit(world, "new")


def test_any_number_of_groups_is_listed(world, monkeypatch):
    monkeypatch.setattr(offsets, "GROUPS_MAX", 2)
    monkeypatch.setattr("holdfast_metanode.services.tenants.streams._GROUPS_PER_PAGE", 2)
    world.topic()
    for topic in ("s", "t-later", "u"):
        world.streams.create(topic)
        world.streams.commit_offsets(f"of {topic}", {(topic, 0): 0})
    for name in (names := ["a", "a/b", "b/", "c", "é"]):
        assert not commit(world, name)
    assert world.streams.groups("t") == names and world.streams.describe("t").groups == 5
    assert set(world.streams.groups()) == {*names, "of s", "of t-later", "of u"}


def test_offsets_stay_unless_their_topic_has_a_retention(world):
    topic = world.topic(partitions=256)
    for number in range(8):
        commit(world, f"old-{number}", 256)
    pass_time(world, 100 * DAY_MS)
    assert len(world.streams.groups("t")) == 8 and not world.rows(tables.OFFSETS_QUEUE)
    commit(world, "old-3")  # One of its partitions is enough.
    assert topic.configure(offsets_retention_ms=7 * DAY_MS).offsets_retention_ms == 7 * DAY_MS
    pass_time(world, 6 * DAY_MS)
    assert world.streams.groups("t") == ["old-3"] and len(world.streams.committed("old-3")) == 256
    pass_time(world, 2 * DAY_MS)
    assert topic.describe().groups == 0 and not world.rows(tables.OFFSETS_QUEUE)

    commit(world, "later")
    topic.configure(offsets_retention_ms=2**63 - 1)
    pass_time(world, 100 * DAY_MS)
    assert world.streams.groups("t") == ["later"]
    topic.configure(offsets_retention_ms=DAY_MS)
    world.streams.delete("t")
    pass_time(world, 2 * DAY_MS)
    assert not world.rows(b"q")


@pytest.mark.parametrize("leaves", [True, False], ids=["leaves", "falls silent"])
def test_the_retention_counts_from_when_a_group_lost_its_members(world, leaves):
    world.topic(offsets_retention_ms=(retention_ms := 2 * limits.MEMBERSHIP_MS))
    commit(world, "idle")
    for _ in range(30):
        world.streams.store_membership("idle", members("t", "gone", "not valid!"))
        world.wait(retention_ms // 10)
    if leaves:
        world.streams.store_membership("idle", b"")
    else:
        world.wait(10 * retention_ms)  # As after a long outage of the cluster.
    pass_time(world, retention_ms - 1000)
    assert world.streams.groups("t") == ["idle"]
    pass_time(world, retention_ms // 4)
    assert world.streams.groups("t") == []


def test_a_group_whose_membership_finds_no_room_keeps_its_offsets(world):
    world.topic(offsets_retention_ms=60_000)
    commit(world, "live")
    commit(world, "abandoned")
    limit = accounts_pb2.UpdateTenantRequest(name="t", metadata_limit_bytes=1)
    world.rig.apply(update_tenant=limit)
    for _ in range(10):
        with pytest.raises(holdfast.QuotaExceeded):
            world.streams.store_membership("live", members("t"))
        pass_time(world, 60_000)
    assert world.streams.groups("t") == ["live"]
    pass_time(world, 2 * limits.MEMBERSHIP_MS)
    assert world.streams.groups("t") == []


def test_deleting_one_offset_does_not_make_the_others_expire_early(world):
    world.topic(partitions=2, offsets_retention_ms=DAY_MS)
    commit(world, "g", 2)
    world.streams.store_membership("g", members("t"))
    world.wait(2 * DAY_MS)
    world.streams.delete_group("g", "t", [0])
    pass_time(world, DAY_MS // 2)
    assert [it.partition for it in world.streams.committed("g")] == [1]


def test_negative_offsets_are_stored_and_hidden_from_callers_that_do_not_expect_them(world):
    topic, streams = world.topic(), world.streams
    topic.produce("first")
    assert reasons(streams.commit_offsets("g", {("t", 0): -2}).values()) == ["invalid_argument"]
    for offset, read in ((-2, [b"first"]), (-1, []), (-(2**63), [])):
        assert not commit(world, "g", offset=offset)
        assert [it.offset for it in streams.committed("g", with_negative=True)] == [offset]
        assert streams.committed("g") == []
        assert values(topic.consumer(group="g", start="latest").poll(0)) == read


def test_a_retention_below_a_second_is_refused(world):
    with pytest.raises(holdfast.InvalidArgument, match="offsets_retention_ms"):
        world.topic(offsets_retention_ms=0)


def test_below_level_10_the_released_rules_hold(monkeypatch):
    monkeypatch.setattr(offsets, "GROUPS_MAX", 1)
    world = WithTopics(level=9)
    producer = holdfast.Streams(world).new_producer_id() - (2 << 31)  # It is 2 s older.
    world.topic()
    assert world.send(producer, 5, 9) == [0, "out_of_order_sequence"]
    assert (commit(world, "g"), commit(world, "other")) == ([], ["quota_exceeded"])
