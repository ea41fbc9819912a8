"""A regular file while it is open: one version of it, and the changes that are not committed."""

from __future__ import annotations

import errno
from concurrent.futures import Executor
from contextlib import ExitStack
from functools import partial
from math import inf
from threading import Lock
from time import monotonic, time_ns
from typing import Any

import structlog

from holdfast import FileStat, LockSession, PinnedFile
from holdfast.errors import ConditionFailed, Expired, HoldfastError
from holdfast_gateways.fuse.content import LocalContent, StoredContent
from holdfast_gateways.fuse.foreign_changes import ForeignChanges, changed_bytes
from holdfast_gateways.fuse.mounted import MountedVolume
from holdfast_gateways.fuse.overlay import Changes
from holdfast_gateways.fuse.processes import CALLER
from holdfast_gateways.fuse.protocol import failure, is_stale, number_of, without_set_ids
from holdfast_gateways.fuse.tree import Node
from holdfast_gateways.fuse.updates import prepare_update
from holdfast_kvstore.objects.limits import FILE_BYTES_MAX
from holdfast_kvstore.reasons import Reason

_LOG = structlog.get_logger("mount")
_LAG_MAX = 16
_UPLOADS_MAX = 20
"""How often one commit may upload its data. It uploads again if the data's slice lease has expired,
for example during an outage, or if pages of a memory map have met another client's change."""


class OpenFile:
    """The state that all handles of an inode share. Thread-safe.

    A read sees the content, then the changes that are being committed, then the newer ones.
    """

    def __init__(
        self, mount: MountedVolume, node: Node, content: StoredContent | LocalContent
    ) -> None:
        self._mount = mount
        self.node = node
        self._lock = Lock()
        self._commit_lock = Lock()
        """Held while the content is being replaced. Take it before `_lock`."""
        self._content = content
        self._as_of_s = -inf
        self._sending: Changes | None = None
        self._pending = Changes()
        self.is_new = False
        """Whether this mount created the file, and no writer has closed it yet. Changes to its
        attributes then wait for the next commit."""
        self.opener: int | None = None
        """The thread that last opened the file for writing, until the file is changed or closed."""
        self._overtaken_at = node.generation
        """The generation that began with the last known change by another client."""
        self._foreign = ForeignChanges(node, self._layers)
        self.is_mapped = False
        self.failures = 0
        self.errno = 0
        self.direct_handles = 0
        self.fence: LockSession | None = None
        """The session of this mount's locks on the file."""

    @classmethod
    def opened(
        cls, mount: MountedVolume, node: Node, pinned: PinnedFile[FileStat], since_s: float
    ) -> OpenFile:
        """Returns the state of a file that was just opened by a call that began at `since_s`."""
        file = cls(mount, node, StoredContent(pinned, mount.blocks))
        file._as_of_s = since_s
        if file._note(pinned.info, since_s, is_written=False):
            mount.kernel.drop_attributes(node)
        return file

    # ------------------------------------------------------------------------ reading

    def attributes(self) -> FileStat:
        with self._lock:
            entry, stored = self.node.entry, self._content.stored_bytes
            for changes in self._layers():
                entry = changes.applied_to(entry)
                stored += changes.overlay.data_bytes
            size = self.size
        hole_bytes = max(0, size - stored)
        is_same = size == entry.size and hole_bytes == entry.hole_bytes
        return entry if is_same else entry._replace(size=size, hole_bytes=hole_bytes)

    def read(
        self, start: int, length: int, *, is_cached: bool = False
    ) -> memoryview | bytes | bytearray:
        """Returns a range, which is cut short at the file's end. `is_cached` says that the kernel
        fills its pages with it.

        Buffered appends are committed first, because their offset is only known after the commit.
        So are pages of a memory map that lack another client's change, which the commit merges.
        """
        with self._lock:
            has_appends = any(it.is_append for it in self._layers())
            is_due = has_appends or self._foreign.is_lacked(start, start + length)
        if is_due:
            self.commit()
        try:
            return self._read(start, length, is_cached)
        except Expired:  # This process was paused for so long that its pinned data was collected.
            self.refresh(is_expired=True)
            return self._read(start, length, is_cached)

    def _read(self, start: int, length: int, is_cached: bool) -> memoryview | bytes | bytearray:
        with self._lock:
            content, size, overlays = self._content, self._content.size, []
            for changes in self._layers():
                if changes.is_append and not self.node.is_deleted:
                    break
                size = changes.overlay.size(size)
                overlays += [changes.overlay] if changes.overlay else []
            if is_cached:
                self._foreign.note_read(start, start + length, size)
            end = min(start + length, size)
        if start >= end:
            return b""
        if not overlays:
            return content.read(start, end)
        buffer = bytearray(end - start)
        with self._lock:
            is_covered = any(overlay.covers(start, end) for overlay in overlays)
        if not is_covered:
            data = content.read(start, end)
            buffer[: len(data)] = data
        with self._lock:
            for overlay in overlays:
                overlay.apply(start, buffer)
        return buffer

    def data_ranges(self) -> tuple[list[tuple[int, int]], int]:
        """Returns the ranges that may hold data, sorted by their start, and the file's size."""
        with self._lock:
            ranges = self._content.ranges()
            for changes in self._layers():
                ranges += [(each.start, each.end) for each in changes.overlay.ranges if each.data]
            return sorted(ranges), self.size

    def _layers(self) -> list[Changes]:
        return [each for each in (self._sending, self._pending) if each and each.ctime_ns]

    # ------------------------------------------------------------------------ changing

    @property
    def size(self) -> int:
        """The file's size, including uncommitted changes."""
        size, sending = self._content.size, self._sending
        return self._pending.overlay.size(size if sending is None else sending.overlay.size(size))

    @property
    def growth_bytes(self) -> int:
        """By how much the uncommitted changes may make the volume's usage grow."""
        return 0 if self.node.is_deleted else max(self.held_bytes, self.size - self._content.size)

    @property
    def is_local(self) -> bool:
        """Whether the file is unlinked and has changes, which only this machine keeps."""
        has_changes = self.held_bytes > 0 or isinstance(self._content, LocalContent)
        return self.node.is_deleted and has_changes

    @property
    def pending_bytes(self) -> int:
        """The memory cost of the changes that no commit has taken yet."""
        return self._pending.overlay.nbytes

    @property
    def held_bytes(self) -> int:
        sending = self._sending
        return self.pending_bytes + (sending.overlay.nbytes if sending else 0)

    @property
    def dirty_since_s(self) -> float | None:
        """The time of the oldest change that no commit has taken yet."""
        return self._pending.began_at_s or None

    @property
    def has_overtaken_pages(self) -> bool:
        """Whether the kernel may have pages that lack another client's change."""
        return self.node.cached_generation < self._overtaken_at

    @property
    def lags_far(self) -> bool:
        """Whether cached pages may lack many changes of other clients."""
        return self._overtaken_at - self.node.cached_generation > _LAG_MAX

    def writers(self) -> set[int]:
        with self._lock:
            return {thread for changes in self._layers() for thread in changes.writers}

    def write(self, offset: int, data: bytes, *, is_append: bool, is_mapped: bool) -> None:
        self._lock_for_change(is_append=is_append)
        try:
            start = self.size if is_append else offset
            _check_size(end := start + len(data))
            changes = self._change(is_append=is_append)
            if is_mapped:
                self.is_mapped = True
                changes.write_pages(start, data, self._foreign.loaded_at(start, end))
            else:
                changes.overlay.write(start, data)
                if not is_append:
                    self._foreign.note_written(changes, start, end)
        finally:
            self._lock.release()
        if start != offset:  # The kernel has cached the data at an outdated end of the file.
            self._note_foreign_change()

    def truncate(self, size: int) -> None:
        _check_size(size)
        self._lock_for_change()
        try:
            self._change().overlay.truncate(size)
            self._foreign.note_written(self._pending, size, FILE_BYTES_MAX)
        finally:
            self._lock.release()

    def allocate(self, start: int, end: int, *, is_zeroed: bool, may_grow: bool) -> None:
        """Buffers an `fallocate`. No space is reserved, because every write takes new space."""
        if may_grow:
            _check_size(end)
        self._lock_for_change()
        try:
            overlay = self._change().overlay
            if is_zeroed:
                overlay.punch(start, last := min(end, self.size))
                self._foreign.note_written(self._pending, start, last)
            if may_grow:
                overlay.end = max(overlay.end, end)
        finally:
            self._lock.release()

    def set_attributes(self, attributes: dict[str, Any]) -> None:
        with self._lock:
            self._touch().attributes.update(attributes)

    def clear_set_ids(self) -> None:
        """Buffers the removal of the set-ID bits, which accompanies a change of the content."""
        mode = self.node.entry.mode
        for changes in self._layers():
            mode = changes.attributes.get("mode", mode)
        if (kept := without_set_ids(mode)) != mode:
            self.set_attributes({"mode": kept & 0o7777})
            self._mount.kernel.drop_attributes(self.node)

    def _lock_for_change(self, *, is_append: bool = False) -> None:
        """Acquires `_lock`. It commits first if appends and other changes would be mixed."""
        while True:
            self._lock.acquire()
            pending = self._pending
            if pending.is_append == is_append or not pending.overlay or self.node.is_deleted:
                return
            self._lock.release()
            self.commit()

    def _touch(self) -> Changes:
        changes = self._pending
        changes.ctime_ns, changes.began_at_s = time_ns(), changes.began_at_s or monotonic()
        changes.writers.add(CALLER.get())
        return changes

    def _change(self, *, is_append: bool = False) -> Changes:
        changes, self.opener = self._touch(), None
        changes.is_append = is_append and (changes.is_append or not changes.overlay)
        changes.attributes["mtime_ns"] = changes.ctime_ns
        return changes

    # ------------------------------------------------------------------------ versions

    def refresh(self, *, is_expired: bool = False, is_replying: bool = False) -> None:
        """Switches to the file's current version. A deleted file keeps the version it has.

        `is_replying` means that the caller will give the kernel the new attributes.
        """
        mount = self._mount
        with self._commit_lock:
            since_s = monotonic()
            try:
                pinned = mount.calls.on_open(mount.posix.open, self.node)
            except OSError as error:
                if not is_stale(error):
                    raise
                self.node.read_at_s = since_s
                return
            self._adopt(pinned, since_s, is_expired=is_expired, is_replying=is_replying)

    def offer(self, pinned: PinnedFile[FileStat], since_s: float) -> None:
        """Switches to `pinned`, which was opened at `since_s`. If the file already has a later
        version, it closes `pinned` instead."""
        with self._commit_lock:
            if since_s > self._as_of_s:
                self._adopt(pinned, since_s)
            else:
                pinned.close()

    def _adopt(
        self,
        pinned: PinnedFile[FileStat],
        since_s: float,
        *,
        is_written: bool = False,
        is_expired: bool = False,
        is_replying: bool = False,
    ) -> None:
        is_same = not (is_written or is_expired) and pinned.info.etag == self.node.etag
        content = self._content if is_same else StoredContent(pinned, self._mount.blocks)
        with self._lock:
            old, self._content, overtaken_at = self._content, content, self._overtaken_at
            written, self._sending = (self._sending, None) if is_written else (None, self._sending)
            self._as_of_s = monotonic() if is_written else since_s
            if self._pending.is_append:
                overlay = self._pending.overlay
                overlay.shift(content.size - overlay.ranges[0].start)
            if self._note(pinned.info, since_s, is_written=is_written) and not is_replying:
                self._mount.kernel.drop_attributes(self.node)
            if self._overtaken_at != overtaken_at and isinstance(old, StoredContent):
                self._foreign.add(old.pinned, pinned, written)
        (pinned if is_same else old).close()

    def _note(self, entry: FileStat, since_s: float, *, is_written: bool) -> bool:
        """Records a version's attributes. Returns whether the kernel has outdated attributes."""
        node, before, etag = self.node, self.node.entry, self.node.etag
        self._mount.tree.record(node, entry, since_s, is_written=is_written)
        is_foreign = etag != (entry.previous_etag if is_written else entry.etag)
        if is_foreign:
            node.generation += 1
            self._overtaken_at = node.generation
        node.etag = entry.etag
        return bool(etag or entry != before) if is_foreign else entry != before and not is_written

    def _note_foreign_change(self) -> None:
        self.node.generation += 1
        self._mount.kernel.drop_attributes(self.node)

    def close(self) -> None:
        """Closes the content, and discards the changes of an unlinked file."""
        if self.node.is_deleted:
            with self._commit_lock:
                self._pending = Changes()
        self._content.close()

    # ------------------------------------------------------------------------ committing

    def commit(self) -> None:
        """Stores all changes. If that fails, they are lost, and `failures` is incremented.

        The changes of an unlinked file are not stored.
        """
        if self._sending is not None or self._pending.ctime_ns:
            with self._commit_lock:
                if not self.node.is_deleted and (changes := self._take()):
                    self._send(changes)

    def settle(self) -> StoredContent | LocalContent:
        """Commits, or moves the changes of an unlinked file to disk. Returns the content.

        If the write to disk fails, this raises, and the changes stay in memory.
        """
        self.commit()
        with self._commit_lock:
            if self.node.is_deleted and self._pending.ctime_ns:
                local = self._local_content()
                with self._lock:
                    local.apply(self._pending.overlay)
                    self.node.entry = self._pending.applied_to(self.node.entry)
                    self._pending = Changes()
            return self._content

    def write_back(self, executor: Executor, *, wait: bool) -> None:
        """Starts a background commit. If one is already running, this waits for it first if `wait`
        is set, and otherwise does nothing."""
        if not self._commit_lock.acquire(blocking=wait):
            return
        changes = self._take()

        def send() -> None:
            try:
                if changes is not None:
                    self._send(changes)
            finally:
                self._commit_lock.release()

        executor.submit(send)

    def _take(self) -> Changes | None:
        with self._lock:
            if not self._pending.ctime_ns:
                return None
            self._sending = changes = self._pending
            self._pending = Changes()
            return changes

    def _send(self, changes: Changes) -> None:
        try:
            try:
                self._store_patiently(changes)
            except OSError:
                if not self.node.is_deleted:
                    raise
                self._keep_locally(changes)
        except Exception as error:
            is_expected = isinstance(error, OSError | HoldfastError)
            _LOG.error(
                "changes to a file are lost",
                path=self.node.entry.path,
                error=str(error),
                exc_info=not is_expected,
            )
            with self._lock:
                self._sending, self._pending = None, Changes()
                self.errno, self.failures = number_of(error), self.failures + 1
            self._mount.losses.add(self.node.number, self.errno)
            if self.errno in (errno.EDQUOT, errno.ENOSPC):
                self._mount.headroom.note_full()
            self.node.read_at_s = -inf
            self._note_foreign_change()

    def _store_patiently(self, changes: Changes) -> None:
        for left in reversed(range(_UPLOADS_MAX)):
            try:
                with ExitStack() as staged:
                    self._store(changes, staged, is_contended=left < _UPLOADS_MAX - 2)
                return
            except Expired as error:
                if error.reason in (Reason.LOCKS_LOST, Reason.LEASE_LOST) or not left:
                    raise
            except ConditionFailed:
                if not left:
                    raise
                since_s, mount = monotonic(), self._mount
                self._adopt(mount.calls.on_open(mount.posix.open, self.node), since_s)

    def _store(self, changes: Changes, staged: ExitStack, *, is_contended: bool) -> None:
        mount, node, overlay = self._mount, self.node, changes.overlay
        if node.is_deleted or node.is_retired:
            raise failure(errno.ESTALE)
        if not overlay:
            since_s = monotonic()
            entry = mount.calls.on_open(
                partial(
                    mount.posix.set_attributes, ctime_ns=changes.ctime_ns, **changes.attributes
                ),
                node,
            )
            with self._lock:
                mount.tree.record(node, entry, since_s, is_written=True)
                node.check_version()
                self._sending = None
            return
        base = self._merge(changes, is_contended) if changes.mapped else None
        update = prepare_update(mount.posix, node.entry.path, changes, base, self.fence, staged)
        since_s = monotonic()
        self._adopt(mount.calls.on_open(update, node), since_s, is_written=True)

    def _merge(self, changes: Changes, is_contended: bool) -> PinnedFile[FileStat] | None:
        """Brings pages of a memory map up to date. Returns the version that they now depend on."""
        assert isinstance(self._content, StoredContent)
        base, size = self._content.pinned, changes.overlay.size(self._content.size)
        self._foreign.merge_into(changes, size)
        with self._lock:
            changes.overlay.clip(size)
            changes.mapped = dict.fromkeys(changes.mapped, self.node.generation)
        # Whole pages could lose for ever against a client that keeps writing one of them.
        if is_contended and (changed := changed_bytes(changes.overlay, base)) is not None:
            with self._lock:
                changes.overlay, changes.mapped = changed, {}
            return None
        return base

    def _keep_locally(self, changes: Changes) -> None:
        self._local_content().apply(changes.overlay)
        with self._lock:
            self.node.entry, self._sending = changes.applied_to(self.node.entry), None

    def _local_content(self) -> LocalContent:
        if isinstance(content := self._content, StoredContent):
            stored, content = content, LocalContent.copy_of(content)
            self._content = content
            stored.close()
        return content


def _check_size(size: int) -> None:
    if size > FILE_BYTES_MAX:
        raise failure(errno.EFBIG)
