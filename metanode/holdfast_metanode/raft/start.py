"""Brings a member's log and state machine to one position before its host starts."""

from __future__ import annotations

from collections.abc import Sequence

from holdfast_kvstore.errors import Corrupt
from holdfast_metanode.commands.machine import StateMachine
from holdfast_metanode.raft.interfaces import Log
from holdfast_metanode.store.interface import Store
from holdfast_native import RaftConfiguration, RaftRecovered

_REMEDY = (
    "move the data folder aside and start the member again, which then fetches the state from the "
    "others; the only member of a cluster needs `holdfast backup restore`"
)


def recover(
    log: Log, machine: StateMachine, store: Store, initial_voters: Sequence[int]
) -> RaftRecovered:
    """Reconciles the log with the state, and returns the log's content for `RaftHost`.

    `initial_voters` are the ids of a new cluster's members, or empty for a member that joins.
    Raises Corrupt if the log does not continue the state, in which case one of them is damaged.
    """
    recovered = log.recovered()
    if recovered.is_empty and initial_voters and machine.applied().index == 0:
        log.bootstrap(initial_voters)
        recovered = log.recovered()
    applied = machine.applied()
    if not _holds(recovered, applied.index, applied.term):
        # The log lacks the state's last entry. That is harmless if the member crashed after it
        # installed a snapshot, and before it noted that in the log. The state is then exactly a
        # checkpoint. In any other case the log has lost synced records, perhaps a vote, and this
        # member must not take part any more.
        installed = store.newest_checkpoint()
        if installed is None or installed.index != applied.index:
            raise Corrupt(
                f"the log ends at entry {recovered.last_index} and does not hold entry "
                f"{applied.index} of term {applied.term}, where the state ends: the log lost "
                "synced records; " + _REMEDY
            )
        log.install_snapshot(
            applied.index, applied.term, RaftConfiguration.decode(applied.configuration)
        )
        recovered = log.recovered()
    if applied.index == 0 and recovered.snapshot_index == 1:
        machine.start_at(1, recovered.snapshot_term, recovered.configuration.encode())
    elif applied.index < recovered.snapshot_index:
        raise Corrupt(
            f"the log begins after entry {recovered.snapshot_index}, the state ends at "
            f"{applied.index}: " + _REMEDY
        )
    return recovered


def _holds(recovered: RaftRecovered, index: int, term: int) -> bool:
    """Whether the log has, or had before it was compacted, this entry."""
    if index <= recovered.snapshot_index:
        return True
    if index > recovered.last_index:
        return False
    return recovered.entries[index - recovered.first_index][1] == term
