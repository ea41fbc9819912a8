"""Reads ranges of files from their layouts."""

from __future__ import annotations

import io
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from holdfast._volumes.batcher import Outcome, checked
from holdfast._volumes.data.device_view import DeviceView
from holdfast._volumes.data.memory import Memory
from holdfast._volumes.data.transfer import Transfer
from holdfast._volumes.namespace import Namespace
from holdfast._volumes.slice_leases import SliceLease, now_s
from holdfast.errors import HoldfastError, InvalidArgument, IsADirectory, NotFound, PermissionDenied
from holdfast_kvstore.objects import extents as layout
from holdfast_kvstore.objects.access import link_destination
from holdfast_kvstore.objects.extents import FileExtent
from holdfast_kvstore.objects.names import shortened
from holdfast_kvstore.objects.slices import CHUNK_BYTES, chunk_key
from holdfast_kvstore.runtime.buffers import uncleared
from holdfast_proto import namespace_pb2 as ns

_SYMLINKS_MAX = 16
_STAGED_BYTES_MAX = 32 << 20
_DIRECT_BYTES_MIN = 256 << 10
"""Smaller chunks are read into a staging buffer, so that one call can serve many files."""
_ZEROS = memoryview(bytes(1 << 20))


@dataclass(frozen=True, slots=True)
class Layout:
    """The extents of one version of a file. Its data stays readable until `release`.

    Release it explicitly: the traceback of an error can keep it alive for an unlimited time.
    """

    entry: ns.NamedInode
    extents: list[FileExtent]
    lease: SliceLease | None

    @property
    def size(self) -> int:
        return self.entry.inode.size

    def release(self) -> None:
        if self.lease is not None:
            self.lease.release()

    def __enter__(self) -> Layout:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.release()


def release_all(files: Sequence[Layout | HoldfastError]) -> None:
    """Releases what `Reader.open_all` returned."""
    for file in files:
        if isinstance(file, Layout):
            file.release()


class Range(NamedTuple):
    """The bytes of `file` from `start` to `end`, to be placed at `target` in the destination."""

    file: Layout
    start: int
    end: int
    target: int


class Reader:
    """Reads the files of one volume."""

    def __init__(self, namespace: Namespace, volume: ns.VolumeRecord) -> None:
        self._namespace = namespace
        self._volume = volume
        self.volume_id = volume.id
        self._hints: dict[int, int] = {}

    def open_all(
        self, paths: Sequence[str], *, to_write: bool = False
    ) -> list[Layout | HoldfastError]:
        """Returns the layout or the error of each file, following symbolic links.

        Set `to_write` if the caller will change the files that the links lead to.
        """
        kind, began_s = ns.ReadOperation.OPEN, now_s()
        operations = [ns.ReadOperation(kind=kind, volume=self._volume.id, path=p) for p in paths]
        outcomes = self._namespace.read_all(operations)
        pairs = zip(operations, outcomes, strict=True)
        return [self._layout(*pair, began_s, to_write) for pair in pairs]

    def open(self, path: str, *, to_write: bool = False) -> Layout:
        return checked(self.open_all([path], to_write=to_write)[0])

    def open_range(self, path: str, start: int, end: int) -> Layout:
        """As `open`, but the layout may lack extents before `start` and after `end`."""
        operation = ns.ReadOperation(kind=ns.ReadOperation.OPEN, volume=self._volume.id, path=path)
        operation.range.start, operation.range.end = start, end
        began_s = now_s()
        (outcome,) = self._namespace.read_all([operation])
        return checked(self._layout(operation, outcome, began_s, to_write=False))

    def open_each(self, operations: Sequence[ns.ReadOperation]) -> list[Layout | HoldfastError]:
        """Runs the operations, and returns the layout or the error of each."""
        began_s = now_s()
        return [
            each if isinstance(each, HoldfastError) else self.layout_of(each.entry, began_s)
            for each in self._namespace.read_all(operations)
        ]

    def layout_of(self, entry: ns.NamedInode, began_s: float) -> Layout:
        """Returns an entry's layout with a slice lease. `began_s` is when its lookup began."""
        extents = layout.unpack(entry.inode.extents)
        slices = {extent.slice_id for extent in extents}
        leases = self._namespace.slice_leases_of(self.volume_id)
        return Layout(entry, extents, leases.hold(slices, began_s) if slices else None)

    def _layout(
        self, operation: ns.ReadOperation, outcome: Outcome, began_s: float, to_write: bool
    ) -> Layout | HoldfastError:
        path = operation.path
        # The allowed prefixes of each link followed so far. The target must match one of each.
        limits: list[tuple[str, ...]] = []
        for _ in range(_SYMLINKS_MAX + 1):
            if isinstance(outcome, HoldfastError):
                return outcome
            entry = outcome.entry
            if entry.inode.kind == ns.INODE_KIND_DIRECTORY:
                return IsADirectory(f"{shortened(path)} is a directory")
            if entry.inode.kind == ns.INODE_KIND_FILE:
                return self.layout_of(entry, began_s)
            destination = link_destination(entry.path, entry.inode.target)
            if destination is None:
                return NotFound(
                    f"symbolic link {shortened(entry.path)} points to no file in the volume"
                )
            if entry.inode.HasField("link_limit"):
                limit = entry.inode.link_limit
                limits += [tuple(limit.readable), *[tuple(limit.writable)] * to_write]
            # A destination "a" does not match the prefix "a/". That is correct: a file "a" is
            # outside the prefix, and a directory cannot be opened.
            if not all(map(destination.startswith, limits)):
                return PermissionDenied(
                    f"symbolic link {shortened(path)} leads outside the prefixes of the access key "
                    "that made or moved it"
                )
            operation.path = destination
            outcome = self._namespace.read_all([operation])[0]
        return InvalidArgument(f"{shortened(path)} leads through too many symbolic links")

    def read_bytes(self, file: Layout, start: int, end: int, *, is_retry: bool = False) -> bytes:
        """Returns a range that lies within the file. See `read`."""
        inline = file.entry.inode.inline
        if start >= end or (not file.extents and end <= len(inline)):
            return inline[start:end]
        # `getvalue` hands its buffer over without a copy, which a bytearray cannot do.
        result = io.BytesIO()
        result.seek(end - start - 1)
        result.write(b"\0")
        with result.getbuffer() as buffer, Memory(buffer) as memory:
            self.read([Range(file, start, end, 0)], memory, is_retry=is_retry)
        return result.getvalue()

    def read_each(self, wanted: Sequence[tuple[Layout, int, int]]) -> list[bytes | HoldfastError]:
        """Reads several (file, start, end) together, and returns the bytes or the error of each."""
        if len(wanted) == 1:
            return [self._read_one(wanted[0], is_retry=False)]
        ranges, total = [], 0
        for file, start, end in wanted:
            ranges.append(Range(file, start, end, total))
            total += end - start
        with Memory(bytearray(total)) as memory:
            try:
                self.read(ranges, memory)
            except HoldfastError as error:
                if error.retryable:
                    return [error] * len(wanted)
                # Read each range alone, to find out which of them are damaged.
                return [self._read_one(each, is_retry=True) for each in wanted]
            return [bytes(memory.view[at : at + end - start]) for _, start, end, at in ranges]

    def _read_one(self, part: tuple[Layout, int, int], *, is_retry: bool) -> bytes | HoldfastError:
        try:
            return self.read_bytes(*part, is_retry=is_retry)
        except HoldfastError as error:
            return error

    def read(self, ranges: Sequence[Range], memory: Memory, *, is_retry: bool = False) -> None:
        """Reads ranges of files into `memory`. Whole large chunks arrive there without a copy.

        With `is_retry`, a miss is final, because the first attempt has waited for a newer map.
        """
        for each in ranges:
            if each.file.entry.inode.is_withheld:
                raise PermissionDenied(f"the key may not read {shortened(each.file.entry.path)}")
            _fill_gaps(each, memory.view)
        leases = [each.file.lease for each in ranges if each.file.lease is not None]
        if not leases:
            return
        try:
            self._get_chunks(ranges, memory, leases[0], is_retry)
        except HoldfastError as error:
            # The volume's home site may have changed since the files were opened.
            if error.retryable or not self._namespace.router.bring_home(leases):
                raise
            self._get_chunks(ranges, memory, leases[0], is_retry)

    def _get_chunks(
        self, ranges: Sequence[Range], memory: Memory, lease: SliceLease, is_retry: bool
    ) -> None:
        with Transfer(self._namespace, self._volume.spaces, lease, is_put=False) as transfer:
            transfer.hints = self._hints
            if is_retry:
                transfer.definite_s = 0.0
            staging = _Staging(transfer, memory.view)
            for file, start, end, target in ranges:
                for extent in layout.clip(file.extents, start, end):
                    _read_extent(extent, target + extent.offset - start, memory, transfer, staging)
            staging.flush()


class _Staging:
    """Fetches chunks into a buffer of its own, and copies the wanted parts out of it."""

    def __init__(self, transfer: Transfer, view: memoryview | DeviceView) -> None:
        self._transfer = transfer
        self._view = view
        self._wanted: dict[int, dict[bytes, list[tuple[int, int, int]]]] = defaultdict(dict)
        """The copies to make, by size class and chunk key: (start, end in the chunk, target)."""
        self._nbytes = 0

    def add(self, extent: FileExtent, start: int, end: int, target: int) -> None:
        """Queues a read of the bytes from `start` to `end` of the file extent's slice."""
        chunk_bytes = CHUNK_BYTES[extent.size_class]
        while start < end:
            if self._nbytes >= _STAGED_BYTES_MAX:
                self.flush()
            index, skipped = divmod(start, chunk_bytes)
            length = min(end - start, chunk_bytes - skipped)
            copies = self._wanted[extent.size_class].setdefault(
                chunk_key(extent.slice_id, index), []
            )
            self._nbytes += 0 if copies else chunk_bytes
            copies.append((skipped, skipped + length, target))
            start, target = start + length, target + length

    def flush(self) -> None:
        staged, offset = Memory(uncleared(self._nbytes)), 0
        for size_class, chunks in self._wanted.items():
            self._transfer.add(size_class, list(chunks), staged.region, offset)
            offset += len(chunks) * CHUNK_BYTES[size_class]
        self._transfer.finish()
        offset = 0
        for size_class, chunks in self._wanted.items():
            for copies in chunks.values():
                for start, end, target in copies:
                    part = staged.view[offset + start : offset + end]
                    self._view[target : target + end - start] = part
                offset += CHUNK_BYTES[size_class]
        self._wanted.clear()
        self._nbytes = 0


def _read_extent(
    extent: FileExtent, target: int, memory: Memory, transfer: Transfer, staging: _Staging
) -> None:
    start, end = extent.slice_offset, extent.slice_offset + extent.length
    chunk_bytes = CHUNK_BYTES[extent.size_class]
    first, last = -(-start // chunk_bytes), end // chunk_bytes
    if chunk_bytes < _DIRECT_BYTES_MIN or first >= last:
        staging.add(extent, start, end, target)
        return
    keys = [chunk_key(extent.slice_id, index) for index in range(first, last)]
    transfer.add(extent.size_class, keys, memory.region, target + first * chunk_bytes - start)
    staging.add(extent, start, first * chunk_bytes, target)
    staging.add(extent, last * chunk_bytes, end, target + last * chunk_bytes - start)


def _fill_gaps(wanted: Range, view: memoryview | DeviceView) -> None:
    """Writes what no extent covers: inline data, and zeros."""
    inline, shift = wanted.file.entry.inode.inline, wanted.target - wanted.start
    extents = layout.clip(wanted.file.extents, wanted.start, wanted.end)
    starts = [wanted.start, *(extent.end for extent in extents)]
    ends = [*(extent.offset for extent in extents), wanted.end]
    for start, end in zip(starts, ends, strict=True):
        if known := inline[start:end]:
            view[start + shift : start + shift + len(known)] = known
        for at in range(start + len(known), end, len(_ZEROS)):
            length = min(end - at, len(_ZEROS))
            view[at + shift : at + shift + length] = _ZEROS[:length]
