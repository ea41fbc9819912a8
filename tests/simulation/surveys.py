"""The calls of the daemon's `Survey` and `Enrollment`. The production guard makes the decisions."""

from __future__ import annotations

import copy
from types import SimpleNamespace

from holdfast_metanode.cluster.membership import rejoin_index
from holdfast_metanode.commands.machine import StateMachine
from holdfast_metanode.raft.requests import Proposal
from holdfast_metanode.raft.start import recover
from holdfast_proto import command_pb2 as records
from tests.simulation.disk import Disk
from tests.support.metanode.memory_store import MemoryStore

_INTERVAL_MS, _EMPTY_INTERVAL_MS = 500, 100
_NO_CHANGE = records.Command(version=1, raise_level=records.RaiseLevel(level=1)).SerializeToString()


class Surveys:
    """Lasts as long as one process of a member."""

    def __init__(self, member, world, wires, initial_voters):
        self._member, self._world, self._wires = member, world, wires
        self._host, self._guard = member.host, member.host.guard
        self._founders = [it for it in initial_voters if it != member.id]
        self._is_founder = bool(initial_voters)

    def step(self):
        member, guard = self._member, self._guard
        if member.host is not self._host:
            return
        self._world.after(_EMPTY_INTERVAL_MS if guard.is_empty else _INTERVAL_MS, self.step)
        if member.is_paused:
            return
        if guard.is_empty:
            self._enroll()
        elif not guard.is_held:
            self._ask(self._host.status.configuration.voters)
        if not member.disk.is_full:
            member.disk.record = copy.deepcopy(guard.record)
        if guard.outdated:
            member.set_aside.append(member.disk)
            member.restart_from(Disk(member.id, record=member.disk.record))

    def _ask(self, member_ids):
        own, reports = self._member.id, {}
        for other in member_ids:
            if other != own and self._wires.answers(own, other):
                guard = self._wires.members[other].host.guard
                guard.hear(self._guard.report(other))
                self._guard.hear(reports.setdefault(other, guard.report(own)))
        return reports

    def _enroll(self):
        reports = self._ask(list(self._wires.members))
        if self._is_founder and self._guard.may_bootstrap(reports, self._founders):
            self._host.begin()
            return
        for leader in map(self._wires.members.get, reports):
            if leader.host.role_status.leads:
                deadline_ms = self._world.now_ms + 1_000
                leader.submit(Proposal(_NO_CHANGE, deadline_ms, self._on_commit(leader)))

    def _on_commit(self, leader):
        def on_commit(outcome):
            if isinstance(outcome, bytes):
                self._world.after(self._world.random.randint(1, 300), lambda: self._join(leader))

        return on_commit

    def _join(self, leader):
        member = self._member
        is_waiting = member.host is self._host and self._guard.is_empty
        if not is_waiting or member.disk.is_full or not self._wires.answers(member.id, leader.id):
            return
        if not leader.host.role_status.leads:
            return
        if rejoin_index(SimpleNamespace(machine=leader.machine, host=leader.host), member.id):
            member.restart_from(self._fetched(leader))
        elif member.id in leader.host.status.configuration.learners:
            self._host.begin()

    def _fetched(self, leader):
        """The checkpoint is taken from a copy, which leaves the leader's own to its host."""
        source, disk = MemoryStore(), Disk(self._member.id, record=self._guard.record)
        with leader.store.read() as reader, source.write() as writer:
            writer.copy(dict(reader.scan(b"")))
        checkpoint, store = source.take_checkpoint(), MemoryStore(disk.state)
        store.stage(checkpoint, source.pieces(checkpoint.index))
        store.install(checkpoint.index)
        recover(disk.log, StateMachine(store), store, ())
        return disk
