"""Messages that the leader holds back delay neither commits nor reads, and do arrive."""

import pytest

from holdfast_metanode.raft.queues import DELAY_MS, grouped
from holdfast_metanode.raft.requests import Proposal, Read
from holdfast_proto import command_pb2 as records
from tests.support.metanode.member import TICK_MS, Member
from tests.support.metanode.memory_store import MemoryStore

COMMAND = records.Command(forget_member=records.ForgetMember(id=9)).SerializeToString()
NEVER_MS = 1 << 40


def run(members, elapsed_ms=0):
    """Lets time pass once, and then delivers every message."""
    for member in members:
        member.now_ms += elapsed_ms
    for _ in range(10):
        for member in members:
            member.turn()


def propose(leader):
    outcomes = []
    leader.host.submit(Proposal(COMMAND, NEVER_MS, outcomes.append))
    return outcomes


@pytest.fixture
def members():
    """The leader, and then its two followers."""
    known = {}
    found = [Member(known, number, MemoryStore(), [1, 2, 3], 1000) for number in (1, 2, 3)]
    for _ in range(100):
        run(found, TICK_MS)
    found.sort(key=lambda member: not member.host.role_status.leads)
    assert found[0].host.role_status.leads
    return found


def test_a_command_commits_at_once_and_reaches_everyone_before_the_next_tick(members):
    outcomes = propose(members[0])
    run(members)
    assert [type(outcome) for outcome in outcomes] == [bytes]
    run(members, DELAY_MS)
    run(members, DELAY_MS)
    assert len({member.host.role_status.applied for member in members}) == 1


@pytest.mark.parametrize("follower", [1, 2])
def test_a_read_at_a_follower_sees_the_last_command_at_once(members, follower):
    propose(members[0])
    run(members)
    host, seen = members[follower].host, []
    host.submit(Read(NEVER_MS, lambda _: seen.append(host.role_status.applied)))
    run(members)
    assert seen == [members[0].host.role_status.applied]


@pytest.mark.parametrize("stopped", [1, 2])
def test_a_stopped_follower_delays_commits_only_until_the_next_tick(members, stopped):
    del members[stopped]
    first = propose(members[0])
    run(members)
    run(members, DELAY_MS)
    assert [type(outcome) for outcome in first] == [bytes]
    run(members, TICK_MS)
    second = propose(members[0])
    run(members)
    assert [type(outcome) for outcome in second] == [bytes]


def test_a_leader_sends_heartbeats_while_it_applies_a_long_burst(members):
    leader, *followers = members
    term, outcomes = leader.host.role_status.term, []

    def take_three_ticks(outcome):
        outcomes.append(outcome)
        for _ in range(3):
            leader.now_ms += TICK_MS
            run(followers, TICK_MS)

    for number in range(20):
        command = records.Command.FromString(COMMAND)
        command.client_id, command.sequence = b"%d" % number * 5000, 1
        leader.host.submit(Proposal(command.SerializeToString(), NEVER_MS, take_three_ticks))
    for _ in range(5):
        run(members)
    assert [type(outcome) for outcome in outcomes] == [bytes] * 20
    assert {member.host.role_status.term for member in members} == {term}


def test_a_group_of_writes_is_bounded_by_operations_as_well_as_by_bytes():
    writes = [Proposal(b"x", NEVER_MS, print, True, count) for count in (250, 250, 250, 1000, 1, 1)]
    assert [it.data == b"x" for it in grouped(writes)] == [False, True, True, False]
