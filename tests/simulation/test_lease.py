"""A leader serves reads alone only while no other leader can exist."""

from __future__ import annotations

import pytest

from holdfast_kvstore.errors import HoldfastError
from holdfast_metanode.config import RaftSection
from holdfast_metanode.raft.requests import LeaderTransfer, Proposal, Read
from holdfast_native import RaftMessage
from holdfast_proto import command_pb2 as records
from tests.simulation.cluster import SimulatedCluster
from tests.simulation.member import TICK_MS


def founded(seed=1):
    """Returns a cluster, its leader, which holds a lease, and its followers."""
    cluster = SimulatedCluster(seed, clients=0)
    cluster.found()
    (leader,) = cluster.leading()
    assert within(cluster, 1_000, leader.host.may_read_now)
    return cluster, leader, [member for member in cluster.members if member is not leader]


def within(cluster, time_ms, holds):
    return cluster.world.run_until(cluster.world.now_ms + time_ms, holds)


def has_successor(cluster, leader):
    """Asserts that the old leader has stopped serving reads by the time that there is one."""
    found = any(member is not leader for member in cluster.leading())
    assert not (found and leader.host.may_read_now())
    return found


def test_reads_need_no_message_at_the_leader_and_only_the_leader_at_a_follower():
    cluster, leader, (near, far) = founded()
    cluster.wires.split([[leader.id, near.id], [far.id]])
    near.pause(100)
    told = []
    leader.submit(Read(cluster.world.now_ms + 1_000, told.append))
    assert told == [b""]
    within(cluster, 500, lambda: False)
    assert not within(cluster, 3_000, lambda: not leader.host.may_read_now())

    send, kinds = cluster.wires.send, []

    def without_heartbeats(sender, to, data):
        kinds.append(RaftMessage.parse(data).kind)
        if kinds[-1] != "heartbeat":
            send(sender, to, data)

    cluster.wires.send = without_heartbeats
    near.submit(Read(cluster.world.now_ms + 1_000, told.append))
    assert within(cluster, 100, lambda: told == [b"", b""]), kinds


@pytest.mark.parametrize("does_clock_stop", [False, True])
def test_a_paused_leader_serves_no_stale_read_unless_its_clock_has_stood_still(does_clock_stop):
    cluster, leader, _ = founded()
    world, told = cluster.world, []
    leader.pause(5_000)
    resumes_ms = world.now_ms + 5_000
    assert within(cluster, 4_000, lambda: has_successor(cluster, leader))
    command = records.Command(create_tenant=records.CreateTenant(name="new"))
    (successor,) = cluster.leading()
    successor.submit(Proposal(command.SerializeToString(), resumes_ms, told.append))
    assert within(cluster, 900, lambda: bool(told))
    world.run_until(resumes_ms - 1)

    leader.clock.lost_ms = 5_000 * does_clock_stop
    with leader.machine.view() as view:
        assert view.tenant_number("new") is None
    assert leader.host.may_read_now() == does_clock_stop


def test_by_default_a_leader_whose_clock_has_stood_still_serves_no_stale_read():
    cluster = SimulatedCluster(1, clients=0)
    for member in cluster.members:
        member.lease_reads = RaftSection().lease_reads
    cluster.found()
    (leader,) = cluster.leading()
    assert not within(cluster, 1_000, leader.host.may_read_now)
    leader.pause(5_000)
    resumes_ms, told = cluster.world.now_ms + 5_000, []
    assert within(cluster, 4_000, lambda: has_successor(cluster, leader))
    cluster.world.run_until(resumes_ms - 1)
    leader.clock.lost_ms = 5_000
    cluster.wires.split([[leader.id], [it.id for it in cluster.members if it is not leader]])
    leader.submit(Read(leader.clock.monotonic_ms() + 1_000, told.append))
    assert within(cluster, 3_000, lambda: bool(told))
    assert isinstance(told[0], HoldfastError)


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_a_follower_that_restarts_keeps_its_promise(seed):
    """One follower is cut off and campaigns. The other renews the lease, restarts, and meets it."""
    cluster, leader, (near, far) = founded(seed)
    cluster.wires.split([[leader.id, near.id], [far.id]])
    within(cluster, 2_000, lambda: False)
    send, requests = cluster.wires.send, []
    cluster.wires.send = lambda sender, to, data: (requests.append(sender), send(sender, to, data))
    assert within(cluster, 2_000, lambda: far.id in requests)
    requests.clear()
    cluster.wires.send = send
    # Just before the next request for votes, whenever the draw has put that.
    timeout_ms = far.host.status.election_timeout_ticks * TICK_MS / far.clock.rate
    within(cluster, int(timeout_ms) - 2 * TICK_MS, lambda: False)
    near.crash()
    near.start()
    cluster.wires.split([[leader.id], [near.id, far.id]])
    assert leader.host.may_read_now()
    assert within(cluster, 10_000, lambda: has_successor(cluster, leader))


def test_a_leader_that_hands_over_gives_up_its_lease():
    cluster, leader, (heir, other) = founded()
    send = cluster.wires.send

    def cut_off_after_the_order(sender, to, data):
        if to != leader.id or not is_ordered:
            send(sender, to, data)
        is_ordered.extend([True] * (RaftMessage.parse(data).kind == "timeout_now"))

    is_ordered = []
    cluster.wires.send = cut_off_after_the_order
    leader.submit(LeaderTransfer(heir.id, lambda _: None))
    assert within(cluster, 200, lambda: has_successor(cluster, leader))
    assert other.host.role_status.term == heir.host.role_status.term
