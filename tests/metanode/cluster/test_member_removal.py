"""Removing a metadata member takes two entries of the log: a retry goes on where a try ended."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import cast

import pytest

from holdfast_kvstore.errors import FailedPrecondition, NotFound, OutcomeUnknown
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.membership import remove_member
from holdfast_metanode.commands.machine import Applied
from holdfast_metanode.raft.requests import MemberStep
from holdfast_metanode.upgrade.rules import LEVEL_MAX
from holdfast_native import RaftConfiguration
from holdfast_proto import command_pb2 as records
from tests.support.metanode.rig import MachineRig

LEADER, OLD = 1, 2


class Cluster:
    """A leader's state, and a log that takes only so many entries before leadership is lost."""

    def __init__(self) -> None:
        self.rig = MachineRig()
        self.entries_left = 0
        self.voters = {LEADER, OLD}
        self.rig.apply(
            register_member=records.RegisterMember(id=OLD, address="127.0.0.1:2", level_max=1)
        )
        self._apply_configuration()

    def _apply_configuration(self) -> None:
        self.rig.index += 1
        configuration = RaftConfiguration(sorted(self.voters)).encode()
        self.rig.machine.apply([Applied(self.rig.index, 1, b"", configuration)])

    def _take_entry(self) -> None:
        if self.entries_left == 0:
            raise OutcomeUnknown("the leader changed")
        self.entries_left -= 1

    async def read_point(self) -> None:
        """Everything is applied here at once."""

    async def change_members(self, *steps: MemberStep) -> None:
        self._take_entry()
        for kind, member_id in steps:
            assert kind == "remove"
            self.voters.remove(member_id)
        self._apply_configuration()

    async def propose(self, command: records.Command) -> None:
        self._take_entry()
        self.rig.apply(forget_member=command.forget_member)

    def remove(self, member_id: int, entries: int) -> None:
        """One try, which can log `entries`."""
        self.entries_left = entries
        role_status = SimpleNamespace(leader=LEADER)
        member = SimpleNamespace(
            proposer=self, machine=self.rig.machine, host=SimpleNamespace(role_status=role_status)
        )
        member.confirmed_view = lambda: MemberContext.confirmed_view(cast(MemberContext, member))
        asyncio.run(remove_member(cast(MemberContext, member), member_id))


def test_a_retry_finishes_what_an_earlier_try_began() -> None:
    cluster = Cluster()
    with pytest.raises(OutcomeUnknown):
        cluster.remove(OLD, entries=1)
    assert cluster.voters == {LEADER}
    raised = records.RaiseLevel(level=LEVEL_MAX)
    assert isinstance(cluster.rig.refusal(raise_level=raised), FailedPrecondition)
    cluster.remove(OLD, entries=1)
    cluster.rig.apply(raise_level=raised)
    with cluster.rig.machine.view() as view:
        assert view.is_former_member(OLD)


def test_a_member_that_was_removed_can_be_removed_again() -> None:
    cluster = Cluster()
    cluster.remove(OLD, entries=2)
    cluster.remove(OLD, entries=0)


def test_neither_a_stranger_nor_the_leader_is_removed() -> None:
    cluster = Cluster()
    with pytest.raises(NotFound):
        cluster.remove(9, entries=2)
    with pytest.raises(FailedPrecondition, match="transfer leadership"):
        cluster.remove(LEADER, entries=2)
