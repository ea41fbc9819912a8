"""The operations on open files."""

from __future__ import annotations

import errno
import itertools
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from threading import Lock
from time import monotonic

from holdfast import FileStat, PinnedFile
from holdfast.errors import HoldfastError
from holdfast_gateways.fuse import protocol
from holdfast_gateways.fuse.content import LocalContent, StoredContent
from holdfast_gateways.fuse.handover.inodes import restored_stat, saved_stat
from holdfast_gateways.fuse.mounted import MountedVolume
from holdfast_gateways.fuse.open_file import OpenFile
from holdfast_gateways.fuse.processes import CALLER, is_another_process, sees_results
from holdfast_gateways.fuse.protocol import failure
from holdfast_gateways.fuse.tree import Node
from holdfast_kvstore.runtime.scratch_file import ScratchFile
from holdfast_native import FuseRequest
from holdfast_proto import handover_pb2 as pb

_COMMIT_BYTES = 16 << 20
"""A file's changes are committed in the background once they have this size."""
_DIRTY_S_MAX, _WRITE_BACK_DIRTY_S_MAX = 2.0, 0.4
_WRITERS = 8


@dataclass(slots=True)
class _Handle:
    file: OpenFile
    is_writer: bool
    is_direct: bool
    """Whether the handle bypasses the page cache, as appending handles do. The cache would split an
    append at page boundaries. It would also keep the data at the wrong offset if another mount
    appended first."""
    generation: int
    """The generation of the file's content when the handle was opened."""
    failures: int
    """The file's number of failed commits when the handle was opened or last synced."""


class Files:
    """The open files of a mount, and their handles."""

    OPERATIONS = "open read write fallocate lseek fsync"

    def __init__(self, mount: MountedVolume) -> None:
        self._mount = mount
        self._lock = Lock()
        self._files: dict[Node, OpenFile] = {}
        self._handles: dict[int, _Handle] = {}
        self._numbers = itertools.count(1)
        self._written_bytes = 0
        """The bytes written since `_limit_memory` last added up the memory of all files."""
        self._writers = ThreadPoolExecutor(_WRITERS, "holdfast-write-back")
        self._dirty_s_max = _WRITE_BACK_DIRTY_S_MAX if mount.write_back else _DIRTY_S_MAX
        mount.buffered_bytes = lambda: sum(it.growth_bytes for it in list(self._files.values()))
        mount.on_loss = self._note_loss

    def find(self, node: Node) -> OpenFile | None:
        return self._files.get(node)

    def open_nodes(self) -> list[Node]:
        return list(self._files)

    def open_files(self) -> list[OpenFile]:
        return list(self._files.values())

    def refresh(self, file: OpenFile) -> None:
        """Refreshes a file for a caller without a handle, so it may be closed meanwhile. The
        kernel is not notified."""
        file.refresh(is_replying=True)
        if self._files.get(file.node) is not file:
            file.close()

    def grow_in_kernel(self, file: OpenFile, size: int) -> bool:
        """Gives the kernel a size to which another client has extended a cached file. Returns
        whether it did, which also drops the pages."""
        node = file.node
        if size <= node.kernel_size or node.handles == file.direct_handles:
            return False
        with suppress(OSError, HoldfastError):  # The key may have no right to read.
            if last := file.read(size - 1, 1):
                self._mount.kernel.grow(node, size, bytes(last))
                return True
        return False

    def drop_outdated_pages(self, file: OpenFile) -> None:
        """Also updates the kernel's size, behind which it would take others' bytes for zeros."""
        if not self.grow_in_kernel(file, file.attributes().size):
            self._mount.kernel.drop_outdated_pages(file.node)

    def is_writer(self, number: int) -> bool:
        return self._handles[number].is_writer

    def _note_loss(self, inode: int, number: int) -> None:
        if (node := self._mount.tree.find(inode)) and (file := self._files.get(node)):
            file.errno, file.failures = number, file.failures + 1

    # ------------------------------------------------------------------------ opening

    def open(
        self, request: FuseRequest, node: Node, flags: int, clears_set_ids: bool
    ) -> tuple[int, int]:
        opened = self.open_handle(request, node, flags)
        file = self._files[node]
        if self.is_writer(opened[0]):
            self.grow_in_kernel(file, file.size)
        if clears_set_ids:
            file.clear_set_ids()
        return opened

    def open_handle(self, request: FuseRequest, node: Node, flags: int) -> tuple[int, int]:
        """Opens a file. Without a subtree lease it asks the cluster (close-to-open consistency)."""
        mount, since_s = self._mount, monotonic()
        pinned: PinnedFile[FileStat] | None
        try:
            pinned = mount.calls.on(mount.posix.open, node)
        except OSError:
            mount.pins.note_replaced(node)
            pinned, since_s = mount.pins.take(node)
            # A deleted file that is still open can be opened again through /proc.
            if pinned is None and not node.is_deleted:
                raise
        is_writer = flags & (os.O_ACCMODE | os.O_TRUNC) != os.O_RDONLY
        writable = mount.volume.permitted_prefixes("write") if is_writer else ("",)
        if pinned is not None and not pinned.info.path.startswith(writable):
            pinned.close()
            # Check now, because the cluster would refuse the write only when the file is closed.
            raise failure(errno.EACCES)
        opened = self.add_handle(node, pinned, since_s, flags)
        if is_writer:
            self._files[node].opener = request.pid
        return opened

    def add_handle(
        self, node: Node, pinned: PinnedFile[FileStat] | None, since_s: float, flags: int
    ) -> tuple[int, int]:
        """Returns a new handle and its flags. Without `pinned`, the file must be open already."""
        with self._lock:
            file = self._files.get(node)
            if file is None:
                if pinned is None:
                    raise failure(errno.ESTALE)
                file = self._files[node] = OpenFile.opened(self._mount, node, pinned, since_s)
                pinned = None
            self._mount.tree.count_handle(node, 1)
            is_writer = flags & (os.O_ACCMODE | os.O_TRUNC) != os.O_RDONLY
            is_direct = is_writer and bool(flags & os.O_APPEND)
            file.direct_handles += is_direct
        if pinned is not None:
            file.offer(pinned, since_s)
        if flags & os.O_TRUNC:
            self.truncate(file, 0)
            node.kernel_size = 0
        number = next(self._numbers)
        self._handles[number] = _Handle(file, is_writer, is_direct, node.generation, file.failures)
        is_cached = node.cached_generation == node.generation
        return number, protocol.FOPEN_KEEP_CACHE * is_cached | protocol.FOPEN_DIRECT_IO * is_direct

    def _handle(self, number: int) -> _Handle:
        """Returns a handle, and updates the `cached_generation` of its node. The kernel drops
        outdated pages at the open, so they are gone once a request on the handle arrives."""
        handle = self._handles[number]
        node = handle.file.node
        node.cached_generation = max(node.cached_generation, handle.generation)
        return handle

    # ------------------------------------------------------------------------ data

    def read(
        self, _: FuseRequest, __: Node, number: int, offset: int, length: int, is_cached: bool
    ) -> memoryview | bytes | bytearray:
        """Returns data. Direct reads refresh the size first, because the kernel does not."""
        handle = self._handle(number)
        self._mount.key.verify_if_denied()
        if handle.is_direct and not self._mount.is_recent(handle.file.node):
            handle.file.refresh()
        return handle.file.read(offset, length, is_cached=is_cached)

    def write(
        self,
        request: FuseRequest,
        node: Node,
        number: int,
        offset: int,
        data: bytes,
        flags: int,
        is_from_page_cache: bool,
        clears_set_ids: bool,
    ) -> int:
        """Buffers the data. It fails while the handle has an unreported failure."""
        handle = self._handle(number)
        self._check(handle.file, handle.failures)
        file = handle.file
        is_append = bool(flags & os.O_APPEND) and not is_from_page_cache
        growth = len(data) if is_append else max(len(data), offset + len(data) - file.size)
        write = partial(file.write, offset, data, is_append=is_append, is_mapped=is_from_page_cache)
        self._grow(file, growth, write)
        node.kernel_size = max(node.kernel_size, offset + len(data))
        if clears_set_ids:
            file.clear_set_ids()
        if handle.is_direct and not is_from_page_cache:
            node.generation += 1
            # Other handles use the page cache, whose last page still ends at the old size.
            if node.handles > file.direct_handles:
                self._mount.kernel.drop_pages(node)
            if flags & os.O_DSYNC:  # The kernel sends no fsync after a direct write.
                self.fsync(request, node, number)
        self._limit_memory(file, len(data))
        return len(data)

    def truncate(self, file: OpenFile, size: int) -> None:
        self._grow(file, size - file.size, lambda: file.truncate(size))
        if not size:
            self._mount.losses.clear(file.node.number)

    def _grow(self, file: OpenFile, nbytes: int, change: Callable[[], None]) -> None:
        """Applies a change that adds `nbytes`. If the change might exceed a quota, it is committed
        at once, so that the caller gets any error from the cluster."""
        headroom = self._mount.headroom
        if nbytes > 0 and file.node.is_deleted:
            self._check_unlinked(file, nbytes)
        if not file.dirty_since_s and nbytes + file.size > 0 and headroom.is_versioned():
            nbytes += file.size  # The current content may be kept as a version.
        if nbytes <= 0 or file.node.is_deleted or headroom.claim(nbytes):
            change()
            return
        failures = file.failures
        # Commit earlier changes first, so that the new change cannot take their space.
        for each in list(self._files.values()):
            if each is not file or each.held_bytes:
                each.commit()
        if file.failures == failures:
            change()
            with self._mount.posix.undeferred():
                file.commit()
        self._check(file, failures)

    def _check_unlinked(self, file: OpenFile, nbytes: int) -> None:
        """Raises EDQUOT if unlinked files, which are on the local disk, would exceed the quota."""
        local = (it for it in list(self._files.values()) if it is file or it.is_local)
        if nbytes + sum(it.size for it in local) > self._mount.headroom.quota_bytes():
            raise failure(errno.EDQUOT)

    def fallocate(
        self, request: FuseRequest, _: Node, number: int, offset: int, length: int, mode: int
    ) -> None:
        zeroing = protocol.FALLOC_PUNCH_HOLE | protocol.FALLOC_ZERO_RANGE
        if mode & ~(zeroing | protocol.FALLOC_KEEP_SIZE):
            raise failure(errno.EOPNOTSUPP)
        file, may_grow = self._handle(number).file, not mode & protocol.FALLOC_KEEP_SIZE
        end, is_zeroed = offset + length, bool(mode & zeroing)
        self._grow(
            file,
            (end - file.size) * may_grow,
            lambda: file.allocate(offset, end, is_zeroed=is_zeroed, may_grow=may_grow),
        )
        file.node.kernel_size = max(file.node.kernel_size, end * may_grow)
        if request.uid:
            file.clear_set_ids()
        self._limit_memory(file, 0)

    def lseek(self, _: FuseRequest, __: Node, number: int, offset: int, finds_hole: bool) -> int:
        ranges, size = self._handle(number).file.data_ranges()
        if not 0 <= offset < size:
            raise failure(errno.ENXIO)
        if finds_hole:
            for start, end in ranges:
                offset = end if start <= offset < end else offset
            return min(offset, size)
        found = next((max(start, offset) for start, end in ranges if end > offset), size)
        if found >= size:
            raise failure(errno.ENXIO)
        return found

    # ------------------------------------------------------------------------ committing

    def flush(self, number: int) -> None:
        """Commits a handle's file when a descriptor is closed.

        A failure is raised again by later calls on the handle. This close may come from a child
        process that inherited the descriptor, and then the writer has not seen the error.
        """
        handle = self._handle(number)
        if handle.is_writer:
            handle.file.is_new, handle.file.opener = False, None
            self.commit(number)

    def commit(self, number: int) -> None:
        """Commits a handle's file, and raises if any of its changes were lost."""
        handle = self._handles[number]
        handle.file.commit()
        self._check(handle.file, handle.failures)

    def fsync(self, _: FuseRequest, node: Node, number: int) -> None:
        """Makes the file durable. As on Linux, a failure is reported once to each handle."""
        handle, losses = self._handle(number), self._mount.losses
        file = handle.file
        try:
            file.commit()
            self._mount.posix.flush()
            losses.report(node.number)
            self._check(file, handle.failures)
        finally:
            has_failed, handle.failures = handle.failures != file.failures, file.failures
            # A mapped page that failed would fail again, and each change that it lacks slows down
            # its merge.
            if file.is_mapped and (has_failed or file.lags_far):
                self.drop_outdated_pages(file)
        if handle.is_writer:
            losses.clear(node.number)

    def release(self, number: int) -> None:
        """Closes a handle. It commits, because writes to a memory map can come after `flush`."""
        handle = self._handles.pop(number)
        file, node = handle.file, handle.file.node
        if handle.is_writer:
            file.is_new, file.opener = False, None
            file.commit()
        with self._lock:
            self._mount.tree.count_handle(node, -1)
            file.direct_handles -= handle.is_direct
            if node.handles:
                return
            del self._files[node]
        file.commit()  # Attributes may have changed since the commit above.
        file.close()

    def commit_all(self) -> None:
        for file in list(self._files.values()):
            file.commit()

    def commit_of_caller(self) -> None:
        """Commits the files that the calling process may have changed."""
        for file in list(self._files.values()):
            if (writers := file.writers()) and not is_another_process(CALLER.get(), writers):
                file.commit()

    def expire(self) -> None:
        """Starts to commit the changes that have been dirty for too long. Call it regularly."""
        now_s = monotonic()
        for file in list(self._files.values()):
            node, age_s = file.node, now_s - (file.dirty_since_s or now_s)
            if age_s > self._dirty_s_max and not node.is_deleted:
                file.write_back(self._writers, wait=False)
            # The mount notices outdated attributes during path walks, and calls on an open file
            # need no path walk. So the kernel must not keep an open file's attributes for long.
            if node.is_lasting:
                node.is_lasting = False
                self._mount.kernel.drop_attributes(node)

    def _limit_memory(self, file: OpenFile, written_bytes: int) -> None:
        """Starts a background commit if the file has enough changes. If all files together exceed
        the memory budget, it commits the largest ones, and waits for them."""
        if file.pending_bytes >= _COMMIT_BYTES:
            file.write_back(self._writers, wait=True)
        self._written_bytes += max(written_bytes, 4096)
        if self._written_bytes < _COMMIT_BYTES:
            return
        self._written_bytes = 0
        files = sorted(self._files.values(), key=lambda each: each.held_bytes)
        excess = sum(each.held_bytes for each in files) - self._mount.budget.share_bytes
        while excess > 0 and files:
            largest = files.pop()
            excess -= largest.held_bytes
            largest.write_back(self._writers, wait=True)
            largest.commit()

    def _check(self, file: OpenFile, known_failures: int) -> None:
        """Raises if more commits of the file have failed than `known_failures`."""
        if file.failures != known_failures:
            if sees_results(CALLER.get()):
                self._mount.losses.note_seen(file.node.number)
            raise failure(file.errno)

    # ------------------------------------------------------------------------ handing over

    def settle_all(self) -> None:
        """Commits every file, or moves its changes to disk if it is unlinked. Changes that are made
        meanwhile may stay in memory."""
        for file in list(self._files.values()):
            if file.is_mapped:  # The successor could not merge pages that lack a change.
                self.drop_outdated_pages(file)
            file.settle()

    def save(self, state: pb.MountState, descriptors: list[int]) -> None:
        """Commits, and adds the files to the state for a successor. No request may be running."""
        files = {}
        for node, file in self._files.items():
            files[file] = saved = state.files.add(node=node.number, is_new=file.is_new)
            if isinstance(content := file.settle(), LocalContent):
                saved.scratch.descriptor = len(descriptors)
                saved.scratch.key, saved.scratch.size = content.file.key, content.size
                descriptors.append(content.file.fileno())
            else:
                saved.pinned = self._mount.posix.save_pinned(content.pinned)
                saved.pinned_entry.CopyFrom(saved_stat(content.pinned.info))
            saved.failures, saved.errno = file.failures, file.errno
        for number, it in self._handles.items():
            files[it.file].handles.add(
                number=number,
                is_writer=it.is_writer,
                is_direct=it.is_direct,
                generation=it.generation,
                failures=it.failures,
            )
        state.next_file_handle = next(self._numbers)

    def restore(self, state: pb.MountState, descriptors: list[int]) -> None:
        mount = self._mount
        for saved in state.files:
            content: StoredContent | LocalContent
            if saved.HasField("scratch"):
                stored = os.fdopen(descriptors[saved.scratch.descriptor], "r+b")
                content = LocalContent(ScratchFile(stored, saved.scratch.key, saved.scratch.size))
            elif saved.HasField("local"):
                content = LocalContent.from_plaintext(descriptors[saved.local])
            else:
                pinned = mount.posix.restore_pinned(saved.pinned, restored_stat(saved.pinned_entry))
                content = StoredContent(pinned, mount.blocks)
            node = mount.tree.nodes[saved.node]
            self._files[node] = file = OpenFile(mount, node, content)
            file.is_new, file.failures, file.errno = saved.is_new, saved.failures, saved.errno
            for it in saved.handles:
                handle = _Handle(file, it.is_writer, it.is_direct, it.generation, it.failures)
                self._handles[it.number] = handle
                file.direct_handles += it.is_direct
        self._numbers = itertools.count(state.next_file_handle)
