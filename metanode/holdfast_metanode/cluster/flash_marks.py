"""Commits the flash marks that data nodes report to the Raft log, all in one command.

A flash mark is a counter by which a data node tells its flash from an older image of it.
"""

from __future__ import annotations

from functools import partial

from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.state.flash_marks import is_news
from holdfast_proto import command_pb2 as records
from holdfast_proto.recovery_pb2 import FlashMark, FlashMarks, RecoveryCommand

_INTERVAL_S = 2.0
"""The interval between commits. It is far below the 30 s after which data nodes may forget a
tombstone."""


async def log_flash_marks(member: MemberContext) -> None:
    """Periodically logs the reported marks while this member leads. Runs until it is cancelled."""
    step = partial(log_reported_marks, member)
    await member.jobs.repeat("log_flash_marks", step, _INTERVAL_S, when=member.leads)


async def log_reported_marks(member: MemberContext) -> None:
    """Commits the reported flash marks that differ from the stored ones, if there are any."""
    if marks := _changed_marks(member):
        command = RecoveryCommand(note_marks=FlashMarks(marks=marks))
        await member.proposer.propose(records.Command(recovery=command))


def _changed_marks(member: MemberContext) -> list[FlashMark]:
    with member.machine.view() as view:
        marks = (
            FlashMark(
                node=node.id,
                incarnation=heard.incarnation,
                mark=heard.load.flash_mark,
                had_corruption=heard.load.had_corruption,
                is_incomplete=heard.load.is_flash_incomplete,
            )
            for node in view.map().nodes
            if (heard := member.detector.heard_from(node.id)) and not heard.is_join
        )
        return [mark for mark in marks if is_news(view.reader, mark)]
