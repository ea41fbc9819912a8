"""What a crash leaves of a member's log and state comes to one position before it starts."""

from __future__ import annotations

import pytest

from holdfast_kvstore.errors import Corrupt
from holdfast_metanode.commands.machine import StateMachine
from holdfast_metanode.raft.start import recover
from holdfast_native import RaftConfiguration, RaftMemoryLog
from tests.support.metanode.memory_store import MemoryStore

TERM, LAST = 2, 9
HARD_STATE = bytes([0x08, TERM, 0x18, 1])
"""Term and commit index 1 (tikv/raft, eraftpb.HardState)."""
VOTERS = RaftConfiguration([1, 2, 3])


def log_of_a_deposed_leader() -> RaftMemoryLog:
    """Entries that it appended in its term and never knew to be committed."""
    log = RaftMemoryLog()
    log.bootstrap(VOTERS.voters)
    # Term and index (eraftpb.Entry).
    entries = [(index, TERM, bytes([0x10, TERM, 0x18, index])) for index in range(2, LAST + 1)]
    log.append(HARD_STATE, entries, True)
    return log


def installed(index: int, term: int) -> MemoryStore:
    """A store at a checkpoint that another member has sent."""
    source, store = MemoryStore(), MemoryStore()
    StateMachine(source).start_at(index, term, VOTERS.encode())
    checkpoint = source.take_checkpoint()
    store.stage(checkpoint, source.pieces(index))
    store.install(index)
    return store


@pytest.mark.parametrize("index", [5, LAST, LAST + 10])
def test_snapshot_that_was_installed_and_not_logged_replaces_the_log(index: int) -> None:
    """Also where the log reaches as far: what it has there is another leader's."""
    log, store = log_of_a_deposed_leader(), installed(index, TERM + 1)
    recovered = recover(log, StateMachine(store), store, ())
    assert (recovered.snapshot_index, recovered.snapshot_term) == (index, TERM + 1)
    assert recovered.entries == []
    assert recovered.configuration == VOTERS


def test_log_that_holds_where_the_state_ends_is_kept() -> None:
    log, store = log_of_a_deposed_leader(), installed(5, TERM)
    assert recover(log, StateMachine(store), store, ()).last_index == LAST


@pytest.mark.parametrize("index", [5, LAST + 10])
def test_log_that_lost_what_was_applied_is_refused(index: int) -> None:
    store = MemoryStore()
    machine = StateMachine(store)
    machine.start_at(index, TERM + 1, VOTERS.encode())
    with pytest.raises(Corrupt, match="lost synced records"):
        recover(log_of_a_deposed_leader(), machine, store, ())
