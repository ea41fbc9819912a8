"""A member's disk, on which it may lose power or run out of space in the middle of a turn."""

from __future__ import annotations

import copy
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from holdfast_metanode.raft.guard import PeerRecord
from holdfast_native import (
    RaftCompaction,
    RaftConfiguration,
    RaftEffects,
    RaftMemoryLog,
    RaftRecovered,
)
from tests.support.metanode.memory_store import MemoryDisk


class PowerLossError(Exception):
    """Raised where the power goes; the member's turn ends there."""


@dataclass
class Disk:
    """All that a member has stored."""

    owner: int
    log: RaftMemoryLog = field(default_factory=RaftMemoryLog)
    state: MemoryDisk = field(default_factory=MemoryDisk)
    record: PeerRecord = field(default_factory=PeerRecord)
    is_full: bool = False

    def image(self) -> Disk:
        found, log = self.log.recovered(), RaftMemoryLog()
        if found.snapshot_index:
            log.install_snapshot(found.snapshot_index, found.snapshot_term, found.configuration)
        log.append(found.hard_state, found.entries, True)
        return Disk(self.owner, log, copy.deepcopy(self.state), copy.deepcopy(self.record))


class CrashingLog:
    """`Log` that loses power before or after a write when `loses_power` says so."""

    def __init__(self, log: RaftMemoryLog, loses_power: Callable[[], bool]) -> None:
        self._log = log
        self._loses_power = loses_power

    def recovered(self) -> RaftRecovered:
        return self._log.recovered()

    def bootstrap(self, voters: Sequence[int]) -> None:
        self._log.bootstrap(voters)

    def persist(self, effects: RaftEffects) -> None:
        if self._loses_power():
            raise PowerLossError
        self._log.persist(effects)
        if self._loses_power():
            raise PowerLossError

    def install_snapshot(self, index: int, term: int, configuration: RaftConfiguration) -> None:
        self._log.install_snapshot(index, term, configuration)

    def compact_to(self, compaction: RaftCompaction) -> None:
        self._log.compact_to(compaction)
        if self._loses_power():
            raise PowerLossError

    def close(self) -> None:
        self._log.close()

    @property
    def sync_count(self) -> int:
        return self._log.sync_count
