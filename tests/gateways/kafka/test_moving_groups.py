"""A group keeps its members when another gateway becomes its coordinator."""

import contextlib
from dataclasses import replace

import pytest
from kio.schema.errors import ErrorCode
from kio.schema.find_coordinator.v2.request import FindCoordinatorRequest

from holdfast_proto.streams_pb2 import GroupMembership
from tests.support.kafka.clients import Wire, running_gateway
from tests.support.kafka.group_requests import commit, heartbeat, join, leave, sync
from tests.support.metanode.member_processes import wait_until


@pytest.fixture
def new_gateway(served, key):
    """Returns a context with a connection to a gateway, which runs only in it."""

    @contextlib.contextmanager
    def run():
        with running_gateway(served) as gateway, Wire(gateway.address, key.id, key.secret) as wire:
            yield wire

    return run


def test_members_keep_their_generation_and_assignment(new_gateway, topic):
    with new_gateway() as wire:
        member = join(wire, topic)
        sync(wire, topic, member, b"mine")
    with new_gateway() as wire:
        assert commit(wire, topic, member) == heartbeat(wire, topic, member) == ErrorCode.none
        assert sync(wire, topic, member) == b"mine"
        assert leave(wire, topic, member) == ErrorCode.none
    with new_gateway() as wire:
        assert commit(wire, topic, member) == ErrorCode.unknown_member_id


def test_any_gateway_takes_the_commits_of_the_present_generation_only(new_gateway, library, topic):
    def coordinator_ports():
        return {wire.call(FindCoordinatorRequest(key=topic)).port for wire in wires}

    with new_gateway() as first, new_gateway() as second:
        wires = [first, second]
        wait_until("the gateways agree", lambda: len(coordinator_ports()) == 1)
        other, chosen = sorted(wires, key=lambda it: it.getpeername()[1] in coordinator_ports())
        member = join(chosen, topic)
        sync(chosen, topic, member, b"mine")
        earlier = replace(member, generation_id=member.generation_id - 1)
        for stranger in (earlier, replace(member, member_id="stranger")):
            assert commit(other, topic, stranger) == ErrorCode.not_coordinator
        assert library.streams.committed(topic) == []
        assert commit(other, topic, member) == ErrorCode.none
        assert len(library.streams.committed(topic)) == 1
        assert heartbeat(other, topic, member) == ErrorCode.not_coordinator


def test_an_outdated_membership_does_not_fence_a_static_member(new_gateway, library, topic):
    with new_gateway() as wire:
        sync(wire, topic, join(wire, topic, "worker-1"), b"mine")
        outdated = library.streams.membership(topic)
        restarted = join(wire, topic, "worker-1")
        sync(wire, topic, restarted)
    assert library.streams.membership(topic) != outdated
    library.streams.store_membership(topic, outdated)
    with new_gateway() as wire:
        assert heartbeat(wire, topic, restarted, "worker-1") == ErrorCode.unknown_member_id
        assert sync(wire, topic, join(wire, topic, "worker-1")) == b"mine"


def test_a_group_works_although_it_cannot_be_loaded_or_stored(new_gateway, library, topic):
    without_protocols = GroupMembership(members=[{"id": "x", "session_s": 600}])
    with new_gateway() as wire:
        for data in (without_protocols.SerializeToString(), b"\xff" * (512 << 10)):
            library.streams.store_membership(group := f"{topic}-{len(data)}", data)
            member = join(wire, group)
            assert [it.member_id for it in member.members] == [member.member_id]
            assert len(sync(wire, group, member, bytes(600 << 10))) == 600 << 10
            assert heartbeat(wire, group, member) == ErrorCode.none
