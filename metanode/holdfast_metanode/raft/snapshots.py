"""Decides when to checkpoint and compact the log, and transfers checkpoints as Raft snapshots."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import accumulate

import structlog

from holdfast_metanode.raft import transfer
from holdfast_metanode.raft.interfaces import Jobs, Network
from holdfast_metanode.raft.requests import CheckpointTaken, Item, SnapshotStaged
from holdfast_metanode.store.interface import Checkpoint, Store
from holdfast_native import RaftCompaction, RaftCore, RaftEntry, RaftMessage
from holdfast_proto import command_pb2 as records

_LOG = structlog.get_logger("raft")
_RETRY_MS = 5_000
"""The wait before a failed checkpoint is retried, because a full disk stays full for a while."""
_COPIED_PER_ENTRY_BYTES = 8192
_COPIED_PER_LOG_BYTE = 4
"""Checkpoints are spaced so that the bytes they copy stay within these limits: the first per new
log entry, the second per new log byte."""
_HELD_INTERVALS_MAX = 8
"""The log grows to this many times its usual size while a member fetches the checkpoint."""


@dataclass(frozen=True, slots=True)
class SnapshotLimits:
    """The thresholds for compacting the log, and the timeout of a snapshot transfer."""

    compact_entries: int
    """The state is checkpointed, and the log compacted, after this many entries."""
    compact_bytes: int
    """The same threshold in bytes. It also limits the entries that compaction keeps."""
    keep_entries: int
    """Compaction keeps this many entries for members that lag only a little."""
    transfer_ms: int
    """Raft resends a snapshot message after this long without progress of its transfer."""
    verify_ms: int = 6 * 3_600_000
    """The longest time between two checkpoints. Each checkpoint also verifies the state."""


class Snapshots:
    """Manages the host's checkpoints on the event loop. Copies and fetches run as jobs."""

    def __init__(
        self,
        member_id: int,
        limits: SnapshotLimits,
        core: RaftCore,
        store: Store,
        network: Network,
        jobs: Jobs,
        report: Callable[[Item], None],
    ) -> None:
        self._member_id = member_id
        self._limits = limits
        self._core = core
        self._store = store
        self._network = network
        self._jobs = jobs
        self._report = report
        newest = store.newest_checkpoint()
        self._newest_index = newest.index if newest else 0
        self._behind_bytes = 0
        self._taken_bytes = 0
        """The part of `_behind_bytes` that the checkpoint in progress covers."""
        self._recent_sizes: deque[int] = deque(maxlen=limits.keep_entries)
        self._keep_entries = limits.keep_entries
        self._offered = 0
        self._taking = False
        self._retry_at_ms = 0
        self._verify_at_ms: int | None = None
        self._held_until_ms = 0
        self._fetching = False
        self._fetched = False
        self._sent: dict[int, int] = {}

    def note_applied(self, entries: Sequence[RaftEntry]) -> None:
        sizes = [len(entry.data) for entry in entries]
        self._behind_bytes += sum(sizes)
        self._recent_sizes.extend(sizes)

    def consider(self, applied: int, now_ms: int) -> None:
        """Takes a checkpoint when the log has grown enough behind it.

        A checkpoint copies the whole state, so the interval grows with the state's size. That
        keeps the cost per command constant.
        """
        newest = self._store.newest_checkpoint()
        state_bytes = newest.length_bytes if newest else 0
        entries_max = max(self._limits.compact_entries, state_bytes // _COPIED_PER_ENTRY_BYTES)
        bytes_max = max(self._limits.compact_bytes, state_bytes // _COPIED_PER_LOG_BYTE)
        behind = applied - max(self._newest_index, 1)
        intervals = max(behind / entries_max, self._behind_bytes / bytes_max)
        if self._verify_at_ms is None:
            self._verify_at_ms = now_ms + self._limits.verify_ms
        is_damaged = newest is None and self._newest_index > 0
        is_due = intervals >= 1 or (now_ms >= self._verify_at_ms and applied > 1)
        # Keep the checkpoint that a member is fetching. A newer one would restart its download.
        is_held = bool(self._sent) or now_ms < self._held_until_ms
        if is_damaged or intervals >= _HELD_INTERVALS_MAX or (is_due and not is_held):
            self.take(now_ms)

    def take(self, now_ms: int) -> None:
        """Starts a checkpoint, unless one is being taken or has just failed."""
        if self._taking or now_ms < self._retry_at_ms:
            return
        self._taking = True
        # The entries that are kept for lagging members are bounded by their bytes as well.
        totals = accumulate(reversed(self._recent_sizes))
        beyond = sum(total > self._limits.compact_bytes for total in totals)
        self._keep_entries = (
            len(self._recent_sizes) - beyond if beyond else self._limits.keep_entries
        )
        self._taken_bytes = self._behind_bytes

        def work() -> None:
            try:
                self._report(CheckpointTaken(self._store.take_checkpoint()))
            except Exception as error:  # The log is intact, and this is retried.
                _LOG.error("checkpoint failed", error=repr(error))
                self._report(CheckpointTaken(None))

        self._jobs.run(work)

    def taken(self, checkpoint: Checkpoint | None, now_ms: int) -> RaftCompaction | None:
        """Handles a finished checkpoint (None if it failed), and returns what the log may drop."""
        self._taking = False
        if checkpoint is None:
            self._retry_at_ms = now_ms + _RETRY_MS
            return None
        self._newest_index, self._verify_at_ms = checkpoint.index, None
        self._behind_bytes -= self._taken_bytes
        behind = checkpoint.index - self._keep_entries
        compaction = self._core.compact(behind) if behind > 1 else None
        if self._offered:
            self._offer(checkpoint)
        return compaction

    def wanted(self, index: int, now_ms: int) -> None:
        """Offers or takes a checkpoint at or after `index`, for a member that needs a snapshot."""
        newest = self._store.newest_checkpoint()
        if newest is not None and newest.index >= index:
            if self._offered != newest.index:
                self._offer(newest)
        else:
            self.take(now_ms)

    def _offer(self, checkpoint: Checkpoint) -> None:
        descriptor = transfer.descriptor_of(checkpoint, self._member_id)
        self._core.provide_snapshot(checkpoint.index, descriptor)
        self._offered = checkpoint.index

    def sent(self, member_id: int, now_ms: int) -> None:
        """Starts the timeout of a snapshot sent to a member, which responds after installing it."""
        self._sent[member_id] = now_ms + self._limits.transfer_ms

    def progressed(self, now_ms: int) -> None:
        """Extends the timeouts, because a member has fetched more of the checkpoint."""
        deadline_ms = now_ms + self._limits.transfer_ms
        self._sent = dict.fromkeys(self._sent, deadline_ms)
        self._held_until_ms = deadline_ms

    def unreachable(self, member_id: int) -> None:
        """Reports a member's pending snapshot as failed, because a message to it was lost."""
        if self._sent.pop(member_id, None) is not None:
            self._core.report_snapshot(member_id, False)

    def tick(self, now_ms: int) -> None:
        """Forgets the transfers that have finished, and reports stalled ones as failed."""
        if not self._sent:
            return
        progress = {found.member_id: found.state for found in self._core.status().progress}
        for member_id, deadline_ms in list(self._sent.items()):
            if progress.get(member_id) != "snapshot":
                del self._sent[member_id]
                self._held_until_ms = 0
            elif now_ms >= deadline_ms:
                # Keep this checkpoint for a while. The member may still be verifying its copy, and
                # it ignores a resent snapshot message during that time.
                self._held_until_ms = now_ms + self._limits.transfer_ms
                del self._sent[member_id]
                self._core.report_snapshot(member_id, False)

    def fetch(self, message: RaftMessage) -> None:
        """Starts to fetch a snapshot's checkpoint. The core gets the message only afterwards."""
        if self._fetching or message.snapshot_data is None:
            return
        descriptor = records.CheckpointDescriptor.FromString(message.snapshot_data)
        self._fetching = True
        data = message.data

        def work() -> None:
            staged = False
            try:
                fetch = partial(self._network.fetch, descriptor)
                transfer.stage(self._store, transfer.checkpoint_of(descriptor), fetch)
                staged = True
            except Exception as error:  # The leader will send the snapshot again.
                _LOG.warning(
                    "failed to fetch the raft snapshot", index=descriptor.index, error=repr(error)
                )
            finally:
                self._report(SnapshotStaged(data, staged))

        self._jobs.run(work)

    def staged(self) -> None:
        """Records that the fetch has ended. The host calls `settle` later in the same turn."""
        self._fetched = True

    def settle(self) -> None:
        """Discards a fetched checkpoint that the core did not install, and allows the next fetch.

        A fetch must not start before this call, which would discard that fetch's files too.
        """
        if self._fetched:
            self._fetching = self._fetched = False
            # The core ignores a snapshot if the log has caught up in the meantime.
            self._store.discard_staged()
            self._jobs.run(self._store.empty_trash)

    def installed(self, checkpoint: Checkpoint) -> None:
        self._newest_index = checkpoint.index
        self._behind_bytes = self._taken_bytes = self._offered = 0
