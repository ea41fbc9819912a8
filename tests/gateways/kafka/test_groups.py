"""Consumer groups on one gateway."""

from dataclasses import replace

import pytest
from confluent_kafka import ConsumerGroupState, ConsumerGroupTopicPartitions, TopicPartition
from kio.schema.errors import ErrorCode
from kio.schema.offset_delete.v0 import request as delete

from tests.support.kafka.clients import (
    WAIT_S,
    Wire,
    error_of,
    poll_until,
    result,
    take,
)
from tests.support.kafka.group_requests import commit, heartbeat, join, sync


def balance(consumers):
    def is_balanced(_):
        shares = [{it.partition for it in consumer.assignment()} for consumer in consumers]
        return all(shares) and sum(map(len, shares)) == len(set.union(*shares)) == 4

    poll_until(consumers, is_balanced)


@pytest.mark.parametrize("strategy", ["range", "cooperative-sticky"])
def test_members_share_partitions_and_resume_at_committed_offsets(kafka, topic, strategy):
    first = kafka.consumer(topic, [topic], partition_assignment_strategy=strategy)
    balance([first])
    second = kafka.consumer(topic, [topic], partition_assignment_strategy=strategy)
    balance([first, second])
    kafka.produce(topic, [b"old"] * 8)
    assert len(take(first, 4)) == len(take(second, 4)) == 4
    first.commit(asynchronous=False)
    second.commit(asynchronous=False)
    first.close()
    balance([second])
    kafka.produce(topic, [b"new"] * 4)
    assert [(it.value(), it.offset()) for it in take(second, 4)] == [(b"new", 2)] * 4


def test_group_administration(kafka, topic):
    kafka.produce(topic, [b"x"] * 4)
    admin, consumer = kafka.admin(), kafka.consumer(topic, [topic], client_id="worker")
    take(consumer, 4)
    consumer.commit(asynchronous=False)
    group = result(admin.describe_consumer_groups([topic]))
    (member,) = group.members
    assert (group.state, member.client_id) == (ConsumerGroupState.STABLE, "worker")
    assert len(member.assignment.topic_partitions) == 4
    assert error_of(admin.delete_consumer_groups([topic])) == "NON_EMPTY_GROUP"
    rewind = [ConsumerGroupTopicPartitions(topic, [TopicPartition(topic, 0, 0)])]
    (refused,) = result(admin.alter_consumer_group_offsets(rewind)).topic_partitions
    assert refused.error.name() == "UNKNOWN_MEMBER_ID"

    consumer.close()
    listed = {it.group_id: it.state for it in admin.list_consumer_groups().result(WAIT_S).valid}
    assert listed[topic] == ConsumerGroupState.EMPTY
    result(admin.alter_consumer_group_offsets(rewind))
    with Wire(kafka.address, kafka.user, kafka.password) as wire:
        partitions = (delete.OffsetDeleteRequestPartition(partition_index=3),)
        topics = (delete.OffsetDeleteRequestTopic(name=topic, partitions=partitions),)
        assert not wire.call(delete.OffsetDeleteRequest(group_id=topic, topics=topics)).error_code
    offsets = result(admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(topic)]))
    assert {it.partition: it.offset for it in offsets.topic_partitions} == {0: 0, 1: 1, 2: 1}
    result(admin.delete_consumer_groups([topic]))
    assert error_of(admin.delete_consumer_groups([topic])) == "GROUP_ID_NOT_FOUND"


def test_a_static_member_returns_without_a_rebalance_and_fences_its_predecessor(kafka, topic):
    with Wire(kafka.address, kafka.user, kafka.password) as wire:
        old = join(wire, topic, "worker-1")
        assert sync(wire, topic, old, b"mine") == b"mine"
        new = join(wire, topic, "worker-1")
        assert new.generation_id == old.generation_id
        assert new.leader != new.member_id != old.member_id
        assert sync(wire, topic, new) == b"mine"
        assert heartbeat(wire, topic, new, "worker-1") == ErrorCode.none
        assert heartbeat(wire, topic, old, "worker-1") == ErrorCode.fenced_instance_id
        refused = join(wire, topic, protocol="other")
        assert refused.error_code == ErrorCode.inconsistent_group_protocol


def test_a_silent_member_is_removed_and_can_no_longer_commit(kafka, library, topic):
    with Wire(kafka.address, kafka.user, kafka.password) as wire:
        silent = join(wire, topic, session_s=1)
        joined = join(wire, topic)  # It waits until the first member's session has expired.
        assert [it.member_id for it in joined.members] == [joined.member_id]
        sync(wire, topic, joined, b"all")

        assert commit(wire, topic, silent) == ErrorCode.unknown_member_id
        earlier = replace(joined, generation_id=joined.generation_id - 1)
        assert commit(wire, topic, earlier) == ErrorCode.illegal_generation
        assert library.streams.committed(topic) == []
        assert commit(wire, topic, joined) == ErrorCode.none
