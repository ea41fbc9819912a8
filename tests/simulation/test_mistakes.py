"""Members under an operator's mistakes, beside the faults of `test_simulation.py`."""

from __future__ import annotations

import itertools
import re

import pytest

from holdfast_metanode.raft.guard import LogGuard
from holdfast_metanode.raft.requests import Proposal
from holdfast_metanode.state import history
from holdfast_proto import command_pb2 as records
from holdfast_proto.members_pb2 import Witness
from tests.simulation.client import NAMES
from tests.simulation.cluster import SimulatedCluster
from tests.simulation.disk import Disk
from tests.simulation.invariants.acknowledged_kept import check_acknowledged_kept
from tests.simulation.invariants.linearizable import check_linearizable
from tests.support.metanode.simulation_seeds import seeds

ORDERS = list(itertools.permutations(range(3)))
_names = (f"tenant-{number}" for number in itertools.count())


def simulate(seed):
    print(f"replay: HOLDFAST_SIMULATION_SEED={seed} pytest tests/simulation/test_mistakes.py")
    cluster = SimulatedCluster(seed, 5 if seed % 4 == 0 else 3, changing=seed % 3 == 0)
    cluster.found()
    cluster.run_faults(with_mistakes=True)
    cluster.heal_and_serve()
    check_acknowledged_kept(cluster.history, cluster.at_most_once, cluster.applied_equal)
    check_linearizable(cluster.history, NAMES)
    assert not any(member.host.guard.forked for member in cluster.members)
    return cluster


@pytest.mark.parametrize("run", range(len(seeds())))
def test_nothing_acknowledged_is_lost_with_one_disk(run):
    simulate(seeds()[run])


def test_the_simulation_fails_if_an_emptied_member_votes(monkeypatch):
    monkeypatch.setattr(LogGuard, "may_bootstrap", lambda *_: True)
    monkeypatch.setattr(LogGuard, "hear", lambda *_: None)  # Its peers would expose it too.

    def loses_an_entry(seed):
        try:
            simulate(seed)
        except AssertionError as error:
            return bool(re.match(r"member \d+ applied another entry", str(error)))
        return False

    assert any(map(loses_an_entry, range(1, 20)))


@pytest.mark.full
def test_the_operator_makes_every_mistake():
    made = {kind for seed in range(1, 13) for kind in simulate(seed).operator.mistakes}
    assert made == {"empty", "fill", "swap", "old_image"}


class Scene:
    """Three members, of which `outdated` is stopped while the others commit `written`."""

    def __init__(self, seed, *, is_image_fresh):
        self.cluster = cluster = SimulatedCluster(seed, clients=0)
        cluster.applied_equal.see = cluster.epochs.see = cluster.leaders.see = lambda *_: None
        cluster.states_equal.see = lambda *_: None
        cluster.found()
        self.members = self.intact, self.spoiled, self.outdated = cluster.members
        self.image = self.spoiled.disk.image()
        self.write()
        self.wait(2_000)
        self.outdated.crash()
        if is_image_fresh:
            self.image = self.spoiled.disk.image()
        self.written = self.write()
        self.write()  # It makes the commit of the first durable.
        with self.intact.machine.view() as view:
            position = history.applied_position(view.reader)
            self.witness = Witness(cluster_id=view.cluster().cluster_id, position=position)
        self.intact.crash()
        self.spoiled.crash()

    def wait(self, time_ms, done=lambda: False):
        return self.cluster.world.run_until(self.cluster.world.now_ms + time_ms, done)

    def write(self):
        name, told = next(_names), []
        assert self.wait(10_000, self.cluster.leading)
        data = records.Command(create_tenant=records.CreateTenant(name=name)).SerializeToString()
        deadline_ms = self.cluster.world.now_ms + 1_000
        self.cluster.leading()[0].submit(Proposal(data, deadline_ms, told.append))
        assert self.wait(1_000, lambda: bool(told)) and isinstance(told[0], bytes)
        self.wait(200)
        return name

    def boot(self, order, gap_ms, *, has_witness=False):
        for index in order:
            self.members[index].start()
            for _ in range(gap_ms // 250):
                for member in self.members if has_witness else ():
                    if member.running:
                        member.host.guard.hear_witness(self.witness)
                self.wait(250)
        self.wait(10_000)

    def has_it(self, member):
        with member.machine.view() as view:
            return view.tenant_number(self.written) is not None


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("kind", ["empty", "old image", "fresh image"])
def test_the_spoiled_member_becomes_whole_in_any_order_of_boots(kind, order):
    """Only data nodes can tell that an image is old if no running member has seen it age."""
    scene = Scene(1, is_image_fresh=kind == "fresh image")
    scene.spoiled.disk = Disk(scene.spoiled.id) if kind == "empty" else scene.image
    scene.boot(order, 4_000, has_witness=kind == "fresh image")
    assert all(map(scene.has_it, scene.members))
    assert not any(member.host.guard.is_held for member in scene.members)


@pytest.mark.parametrize("seed", [1, 2, 3, 4])
def test_members_that_boot_together_elect_the_one_with_the_longest_log(seed):
    scene = Scene(seed, is_image_fresh=True)
    scene.spoiled.disk = scene.image
    scene.boot(ORDERS[seed], 0)
    assert all(map(scene.has_it, scene.members))


@pytest.mark.parametrize("seed", [1, 2, 3, 4])
def test_a_member_keeps_the_changes_that_a_majority_has_lost_and_all_say_so(seed):
    scene = Scene(seed, is_image_fresh=True)
    scene.spoiled.disk = scene.image
    scene.boot([1, 2], 0)
    for _ in range(60):  # The others compact their log, and would send a checkpoint.
        scene.write()
    scene.boot([0], 0)
    assert [scene.has_it(member) for member in scene.members] == [True, False, False]
    assert [sorted(it.host.guard.forked) for it in scene.members] == [[2, 3], [1], [1]]


@pytest.mark.parametrize("order", ORDERS)
def test_two_emptied_members_form_no_cluster_and_leave_the_third_alone(order):
    scene = Scene(1, is_image_fresh=False)
    for member in (scene.spoiled, scene.outdated):
        member.disk = Disk(member.id)
    leaders = set()
    scene.cluster.leaders.see = lambda member_id, role: role.leads and leaders.add(member_id)
    scene.boot(order, 4_000)
    assert not leaders
    assert scene.has_it(scene.intact)
    assert [member.host.guard.is_held for member in scene.members] == [False, True, True]
