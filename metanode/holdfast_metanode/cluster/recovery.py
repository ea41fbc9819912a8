"""Implements `holdfast member recover`: turns a stopped member into a cluster of one.

The new state is prepared next to the current one and then installed as a checkpoint, as if another
member had sent it. A crash before the installation leaves the member unchanged. After a later
crash, the next start advances the log to the checkpoint (see `raft.start`).
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

from holdfast_kvstore.errors import Corrupt, FailedPrecondition, NotFound
from holdfast_metanode import identity
from holdfast_metanode.clock import SystemClock
from holdfast_metanode.cluster.repair import forget_peers
from holdfast_metanode.commands.machine import StateMachine
from holdfast_metanode.config import MetanodeConfig
from holdfast_metanode.data_key import open_log, unlock
from holdfast_metanode.raft.applier import applied_entry
from holdfast_metanode.raft.start import recover
from holdfast_metanode.state.alone import continue_alone
from holdfast_metanode.store import LmdbStore
from holdfast_metanode.upgrade.folder import add_checksums
from holdfast_native import (
    RaftConfig,
    RaftCore,
    RaftLog,
    RaftLogError,
    RaftLogInUseError,
    RaftRecovered,
)

if TYPE_CHECKING:
    from holdfast_native import EncryptionKey

_SCRATCH = "recovering"
_COMMIT_FIELD = b"\x18"
"""The protobuf tag of `commit` in a HardState: field 3, a varint."""


@dataclass(frozen=True, slots=True)
class LogEnd:
    """The last entry of a member's log. The highest (term, index) marks the most complete log."""

    term: int
    index: int


def look(config: MetanodeConfig) -> LogEnd:
    """Returns where a stopped member's log ends. Raises NotFound, FailedPrecondition, Corrupt."""
    with _held_log(config) as (log, _):
        recovered = log.recovered()
        entries = recovered.entries
        term = entries[-1][1] if entries else recovered.snapshot_term
        return LogEnd(term, recovered.last_index)


def make_only_member(config: MetanodeConfig) -> None:
    """Applies the member's whole log and makes it the only voter. Raises the errors of `look`."""
    data, bytes_max = config.member.data, config.raft.state_bytes_max
    scratch = data / _SCRATCH
    with (
        _held_log(config) as (log, data_key),
        closing(LmdbStore(data / "state", bytes_max, data_key=data_key)) as store,
    ):
        recovered = recover(log, StateMachine(store), store, ())
        shutil.rmtree(scratch, ignore_errors=True)
        beside = LmdbStore(scratch, bytes_max, data_key=data_key)
        try:
            _copy(store, beside)
            machine = StateMachine(beside)
            _apply_whole_log(machine, recovered, config.member.id)
            with machine.view() as view:
                if not view.bootstrapped():
                    raise FailedPrecondition(
                        f"{data} holds no bootstrapped cluster: use the data folder of another "
                        "member"
                    )
            continue_alone(beside, config.member.id, recovered.term, SystemClock().unix_ms())
            forget_peers(data)
            _copy(beside, store)
        finally:
            beside.close()
            shutil.rmtree(scratch)
        recover(log, StateMachine(store), store, ())


@contextmanager
def _held_log(config: MetanodeConfig) -> Iterator[tuple[RaftLog, EncryptionKey | None]]:
    """Opens the Raft log, whose lock keeps a member from starting on the folder meanwhile."""
    data = config.member.data
    if not ((data / "raft").is_dir() and (data / "state").is_dir()):
        raise NotFound(f"{data} is not the data folder of a metadata member: correct member.data")
    owner = (data / "raft").stat().st_uid
    if owner != os.geteuid():
        # The member could not start if another user owned the files that are written here.
        raise FailedPrecondition(
            f"{data} belongs to the user with id {owner}: run this command as that user"
        )
    identity.claim(data, config.member.id)
    data_key = unlock(config)
    try:
        log = open_log(data, data_key)
    except RaftLogInUseError as error:
        raise FailedPrecondition(f"{data} is in use by a running member: stop it first") from error
    except RaftLogError as error:
        raise Corrupt(f"{error}: use the folder of another member, or a copy") from error
    with closing(log):
        add_checksums(data / "state", config.raft.state_bytes_max, data_key)
        yield log, data_key


def _copy(source: LmdbStore, target: LmdbStore) -> None:
    checkpoint = source.take_checkpoint()
    target.stage(checkpoint, source.pieces(checkpoint.index))
    target.install(checkpoint.index)
    target.empty_trash()


def _apply_whole_log(machine: StateMachine, recovered: RaftRecovered, member_id: int) -> None:
    """Applies every entry, even those that this member does not know to be committed.

    The leader may have committed such entries and acknowledged them to clients. A follower learns
    the commit index late, and can lose it in a power failure. This member would also apply these
    entries if it were elected.
    """
    # Appending the field overrides it, because protobuf uses a field's last occurrence.
    hard_state = recovered.hard_state + _COMMIT_FIELD + _varint(recovered.last_index)
    committed = RaftRecovered(
        hard_state,
        recovered.configuration,
        recovered.snapshot_index,
        recovered.snapshot_term,
        recovered.entries,
    )
    applied = machine.applied().index
    core = RaftCore(RaftConfig(member_id), committed, applied=applied, seed=1)
    while (effects := core.ready()) is not None:
        core.advance(effects.number)
        if effects.committed:
            machine.apply([applied_entry(core, entry) for entry in effects.committed])
            core.advance_apply(effects.committed[-1].index)
    assert machine.applied().index == recovered.last_index, "a committed log applies to its end"


def _varint(value: int) -> bytes:
    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)
