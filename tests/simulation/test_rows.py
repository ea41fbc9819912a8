"""Followers copy the leader's rows, and end with its state whatever happens to those rows.

`StatesEqual` compares all rows after each step. The other simulations add the remaining faults.
"""

from itertools import count

import pytest

from holdfast_metanode.commands.machine import CHANGE_LOG
from holdfast_metanode.raft.requests import LeaderTransfer, Proposal, Read, RowsReceived
from holdfast_metanode.raft.row_exchange import SAMPLE_ENTRIES
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace.subtree_leases import wakeup_key
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto.members_pb2 import RowMessage
from tests.simulation.namespace_client import PRINCIPAL
from tests.simulation.namespace_cluster import NamespaceCluster


class Writing(NamespaceCluster):
    """Has one writer at the leader, and no reader."""

    def __init__(self, seed=1):
        super().__init__(seed)
        self.clients, self.acknowledged, self._numbers = [], 0, count(1)
        self.found()
        self.write(20)

    def leader(self):
        assert self.world.run_until(self.world.now_ms + 20_000, lambda: len(self.leading()) == 1)
        return self.leading()[0]

    def followers(self):
        return [it for it in self.members if it.running and it is not self.leader()]

    def write(self, times):
        for number in (next(self._numbers) for _ in range(times)):
            put = ns.WriteOperation(kind="PUT", volume=self.volume_ids["main"], inline=b"x")
            put.path = f"directory-{number % 3}/{number % 20}"
            files = records.WriteFiles(principal=PRINCIPAL, operations=[put])
            command = records.Command(client_id=b"w", sequence=number, write_files=files)
            data, outcomes = command.SerializeToString(), []
            self.leader().submit(Proposal(data, self.world.now_ms + 2000, outcomes.append, True))
            assert self.world.run_until(self.world.now_ms + 5000, outcomes.__len__)
            self.acknowledged += isinstance(outcomes[0], bytes)

    def applied_by(self, work):
        """Returns how many entries each follower has copied and run during `work`."""
        appliers = [it.host.applier for it in self.followers()]
        before = [dict(it.counts) for it in appliers]
        work()
        self.check_equal()
        return [
            (it.counts["copied"] - old["copied"], it.counts["run"] - old["run"])
            for it, old in zip(appliers, before, strict=True)
        ]

    def check_equal(self):
        self.heal_and_serve()
        first, *others = self.states()
        assert others == [first] * 2

    def keep_back_rows(self):
        """Returns the list that gets the leader's rows from now on. Requests for rows pass."""
        kept = []

        def route(sender, to, data):
            if RowMessage.FromString(data).asks_as:
                self.wires.send_rows(sender, to, data)
            else:
                kept.append((to, data))

        self.wires.route_rows = route
        return kept

    def deliver(self, kept):
        self.wires.route_rows = self.wires.send_rows
        for to, data in kept:
            self.members[to - 1].submit(RowsReceived(data))


@pytest.fixture
def cluster():
    return Writing()


def test_followers_copy_most_entries_and_one_without_rows_ends_equal(cluster):
    deprived = cluster.followers()[1].id
    cluster.wires.route_rows = lambda *it: it[1] == deprived or cluster.wires.send_rows(*it)
    cluster.world.run_until(cluster.world.now_ms + 500)
    (copied, run), (copied_without, run_without) = cluster.applied_by(lambda: cluster.write(150))
    assert copied > 2 * run > 0
    assert copied_without == 0 < 150 <= run_without


@pytest.mark.parametrize("fault", ["lost", "late", "wrong"])
def test_followers_run_the_commands_whose_rows_are(cluster, fault):
    world, wires = cluster.world, cluster.wires

    def route(*message):
        if world.random.random() < 0.6:
            wires.send_rows(*message)
        elif fault == "late":
            world.after(world.random.randint(50, 1000), lambda: wires.send_rows(*message))

    if fault == "wrong":
        wires.weather.wrong_rows = 0.5
    else:
        wires.route_rows = route
    for copied, run in cluster.applied_by(lambda: cluster.write(200)):
        assert min(copied, run) > 30
    refused = sum(it.host.applier.refused_deltas for it in cluster.followers())
    assert (refused > 0) == (fault == "wrong")


@pytest.mark.parametrize("delay_ms", [0, 100, 3000])
@pytest.mark.parametrize("change", ["crash", "transfer", "split"])
def test_the_leader_changes_between_an_entry_and_its_rows(cluster, change, delay_ms):
    old, kept = cluster.leader(), cluster.keep_back_rows()
    others = [it.id for it in cluster.followers()]
    while not any(RowMessage.FromString(data).changes for _, data in kept):
        cluster.write(1)
    if change == "crash":
        old.crash()
    elif change == "transfer":
        old.submit(LeaderTransfer(others[0], lambda _: None))
    else:
        cluster.wires.split([[old.id], others])
        cluster.write(1)  # This entry is replaced by one of the next leader.
    cluster.world.after(delay_ms, lambda: cluster.deliver(kept))
    assert cluster.world.run_until(
        cluster.world.now_ms + 20_000, lambda: any(it is not old for it in cluster.leading())
    )
    acknowledged = cluster.acknowledged
    cluster.write(10)
    assert cluster.acknowledged > acknowledged
    cluster.world.run_until(cluster.world.now_ms + delay_ms)
    cluster.check_equal()
    assert all(copied for copied, _ in cluster.applied_by(lambda: cluster.write(40)))


def test_copied_rows_wake_those_who_wait_for_a_lease_with_the_largest_id(cluster, monkeypatch):
    follower, woken = cluster.followers()[0].machine, set()
    copy, key = follower.copy, wakeup_key(cluster.volume_ids["main"], 2**64 - 1)
    monkeypatch.setattr(follower, "copy", lambda it: woken.update(it.appended_to) or copy(it))
    for _ in range(3):
        for kind in ("ACQUIRE_LEASE", "RELEASE_LEASE"):
            operation = ns.WriteOperation(kind=kind, volume=key[0], lease=2**64 - 1)
            files = records.WriteFiles(principal=PRINCIPAL, operations=[operation])
            data = records.Command(write_files=files).SerializeToString()
            cluster.leader().submit(Proposal(data, cluster.world.now_ms + 2000, lambda _: None))
            cluster.write(5)
    cluster.check_equal()
    assert {key, (key[0], CHANGE_LOG)} <= woken


def test_a_read_at_a_follower_does_not_wait_for_rows(cluster):
    cluster.keep_back_rows()
    cluster.write(3)
    index, reader, served = cluster.leader().machine.applied().index, cluster.followers()[0], []
    assert reader.machine.applied().index < index
    reader.submit(Read(cluster.world.now_ms + 1000, served.append))
    assert cluster.world.run_until(cluster.world.now_ms + 150, lambda: served == [b""])
    assert reader.machine.applied().index >= index


def test_all_followers_run_the_same_sample_and_so_outvote_a_leader_that_errs(cluster, monkeypatch):
    """The leader's rows agree with its fingerprint, so copying them would hide the fault."""
    leader, followers = cluster.leader(), cluster.followers()
    monkeypatch.setattr(cluster.states_equal, "see", lambda *_: None)
    with leader.store.write() as writer:
        put = writer.put

    def put_with_a_fault(key, value):
        is_change = key.startswith(tables.LAYER_ROWS) and key[9:10] == b"c"
        return put(key, value.replace(b"put", b"pot") if is_change else value)

    monkeypatch.setattr(writer, "put", put_with_a_fault)
    cluster.write(3 * SAMPLE_ENTRIES)
    cluster.heal_and_serve()
    first, second = (it.machine.fingerprints[-1] for it in followers)
    assert first == second != leader.machine.fingerprints[-1]
    assert all(it.host.applier.refused_deltas for it in followers)
