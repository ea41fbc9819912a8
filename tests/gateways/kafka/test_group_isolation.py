"""A key neither sees nor holds up the consumers of topics that it may not read."""

import contextlib
import itertools
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from kio.schema.describe_groups.v3.request import DescribeGroupsRequest
from kio.schema.errors import ErrorCode
from kio.schema.leave_group.v3.request import LeaveGroupRequest, MemberIdentity
from kio.schema.list_groups.v2.request import ListGroupsRequest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_proto.streams_pb2 import GroupMembership
from tests.support.kafka.clients import Wire
from tests.support.kafka.group_requests import commit, heartbeat, join, leave, sync

_numbers = itertools.count()


@pytest.fixture
def login(gateway, library):
    """Returns a connection whose key reads the given topics."""
    with contextlib.ExitStack() as stack:

        def connect(*topics):
            key = library.keys.create(topics=topics, groups=["*"], actions=["read"])
            return stack.enter_context(Wire(gateway.address, key.id, key.secret))

        yield connect


@pytest.fixture
def group():
    return f"isolated-{next(_numbers)}"


def consume(wire, group, *topics, instance=None):
    joined = join(wire, group, instance, topics=topics)
    assert joined.error_code == ErrorCode.none
    sync(wire, group, joined, "+".join(topics).encode())
    return SimpleNamespace(joined=joined, beat=lambda: heartbeat(wire, group, joined, instance))


def assignments(wire, group):
    (described,) = wire.call(
        DescribeGroupsRequest(groups=(group,), include_authorized_operations=False)
    ).groups
    return sorted(it.member_assignment for it in described.members)


def test_keys_of_different_topics_use_one_name_without_meeting(login, group):
    payroll, clicks, both = login("payroll"), login("click*"), login("*")
    rightful = consume(payroll, group, "payroll", instance="worker-1")
    assert assignments(clicks, group) == []
    assert group not in [it.group_id for it in clicks.call(ListGroupsRequest()).groups]
    removal = (MemberIdentity(member_id="", group_instance_id="worker-1"),)
    (refused,) = clicks.call(LeaveGroupRequest(group_id=group, members=removal)).members
    assert refused.error_code == ErrorCode.unknown_member_id
    assert leave(clicks, group, rightful.joined) == ErrorCode.unknown_member_id
    assert (
        join(clicks, group, topics=["payroll"]).error_code == ErrorCode.group_authorization_failed
    )
    other = consume(clicks, group, "clicks", instance="worker-1")
    assert [it.member_id for it in other.joined.members] == [other.joined.member_id]
    assert rightful.beat() == other.beat() == ErrorCode.none
    assert assignments(payroll, group) == [b"payroll"]
    assert assignments(both, group) == [b"clicks", b"payroll"]


def test_a_member_that_came_first_does_not_hold_up_a_wider_key(login, group, monkeypatch):
    clicks = login("clicks")
    squatter = consume(clicks, group, "clicks")
    consume(login("*"), group, "payroll")
    assert squatter.beat() == ErrorCode.none
    monkeypatch.setattr("holdfast_gateways.kafka.group._CLOSING_S", 1.0)
    wide = consume(login("*"), group, "clicks", "payroll")
    assert [it.member_id for it in wide.joined.members] == [wide.joined.member_id]
    assert squatter.beat() == ErrorCode.unknown_member_id
    assert join(clicks, group, topics=["clicks"]).error_code == ErrorCode.group_authorization_failed
    assert wide.beat() == ErrorCode.none


def test_a_member_commits_before_a_wider_key_gets_its_partitions(login, topic, monkeypatch):
    monkeypatch.setattr("holdfast_gateways.kafka.group._CLOSING_S", 600.0)
    narrow = login(topic)
    first = consume(narrow, topic, topic)
    with ThreadPoolExecutor(1) as thread:
        joining = thread.submit(join, login("*"), topic, topics=[topic, "payroll"])
        wait_for("a rebalance", lambda: first.beat() == ErrorCode.rebalance_in_progress, 60)
        assert commit(narrow, topic, first.joined) == ErrorCode.none
        assert not joining.done()
        leave(narrow, topic, first.joined)
        assert joining.result().generation_id > first.joined.generation_id


def test_different_keys_that_read_a_topic_share_its_partitions(login, group):
    narrow = login("clicks")
    first = consume(narrow, group, "clicks")
    with ThreadPoolExecutor(1) as thread:
        joining = thread.submit(join, login("*"), group, topics=["clicks"])
        wait_for("a rebalance", lambda: first.beat() == ErrorCode.rebalance_in_progress, 60)
        leave(narrow, group, first.joined)
        assert joining.result().generation_id == first.joined.generation_id + 1


def test_the_stored_members_are_closed_to_the_keys_of_other_topics(served, library, login, group):
    consume(login("payroll"), group, "payroll")
    stored = library.streams.membership(group)
    assert GroupMembership.FromString(stored).members[0].assignment == b"payroll"
    key = library.keys.create(topics=["clicks"], groups=["*"], actions=["read"])
    with holdfast.connect(served.address, key=key.token) as other:
        assert other.streams.membership(group) == b""
        other.streams.store_membership(group, b"")
        with pytest.raises(holdfast.PermissionDenied):
            other.streams.store_membership(f"{group}-forged", stored)
    assert library.streams.membership(group) == stored
