"""Writes data into new slices, and then commits it with the operation that it belongs to."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from itertools import chain, islice
from typing import Any

from holdfast._closing import Closing
from holdfast._volumes.batcher import Outcome, checked
from holdfast._volumes.data.memory import Memory
from holdfast._volumes.data.reading import Layout
from holdfast._volumes.data.slicing import Slicing
from holdfast._volumes.data.transfer import Transfer
from holdfast._volumes.namespace import Namespace
from holdfast._volumes.slice_leases import RENEW_AT, SliceLease, now_s
from holdfast._volumes.spares import refill
from holdfast.errors import HoldfastError, InvalidArgument
from holdfast_kvstore.namespace.rules import check_file_size
from holdfast_kvstore.objects.extents import FileExtent
from holdfast_kvstore.objects.limits import INLINE_BYTES_MAX
from holdfast_kvstore.objects.slices import slice_id_of, write_key
from holdfast_proto import namespace_pb2 as ns

STREAM_BUFFER_BYTES = 8 << 20
_Kind = ns.WriteOperation


class Writer:
    """Writes the files of one volume."""

    def __init__(self, namespace: Namespace, volume: ns.VolumeRecord) -> None:
        self.namespace = namespace
        self.volume = volume
        self._rules = namespace.classes_to_write(volume), volume.redundancy
        self.slicing = Slicing(*self._rules)
        """`follow` may replace this at any time, so each write reads the attribute only once."""

    def follow(self, redundancy: str) -> None:
        """Adapts the chunk sizes of later writes to `redundancy` and the current feature level."""
        if (rules := (self.namespace.classes_to_write(self.volume), redundancy)) != self._rules:
            self._rules, self.slicing = rules, Slicing(*rules)

    def _follow_pool(self, lease: SliceLease) -> None:
        """Adopts the redundancy of the spaces in the latest allocation. A writer has no other way
        to learn that the volume's redundancy has changed."""
        spaces = next(reversed(lease.spaces.values()), None)
        with suppress(HoldfastError):  # The next write tries again.
            self.follow(self.namespace.space(spaces[-1]).redundancy if spaces else self._rules[1])

    @property
    def _uses_spares(self) -> bool:
        """Whether preallocated slices may be used. They exist only at this site, so a volume whose
        home is another site cannot use them."""
        return self.namespace.router.home_of(self.volume.id) is None

    def commit(self, operation: ns.WriteOperation, data: Any) -> ns.OperationResult:
        """Applies `operation` with `data`: memory of any kind, or a binary file object."""
        if _is_stream(data):
            return self._commit_stream(operation, data)
        return checked(self.commit_all([(operation, data)])[0])

    def commit_all(self, items: Sequence[tuple[ns.WriteOperation, Any]]) -> list[Outcome]:
        """Applies each operation with its data in memory, in order."""
        large: dict[int, Memory] = {}
        try:
            for index, (operation, data) in enumerate(items):
                if type(data) is bytes and _fits_inline(operation, len(data)):
                    operation.inline = data
                    continue
                memory = large[index] = Memory(data)
                check_file_size(operation.offset + len(memory.view))
                if _fits_inline(operation, len(memory.view)):
                    operation.inline = bytes(memory.view[:])
                    large.pop(index).close()
            operations = [operation for operation, _ in items]
            return (
                self._store_and_commit(operations, large)
                if large
                else self.namespace.write_all(operations)
            )
        finally:
            for memory in large.values():
                memory.close()

    def stage(self, operation: ns.WriteOperation, data: Any) -> SliceLease:
        """Stores data and adds its slices to `operation`. Keep the returned lease until commit."""
        with Memory(data) as memory:
            check_file_size(len(memory.view))
            lease = self.namespace.slice_leases.hold((), now_s())
            try:
                if memory.view and (failed := self._store([operation], {0: memory}, lease)):
                    raise failed[0]
            except BaseException:
                lease.release()
                raise
        return lease

    def stage_all(self, path: str, items: Sequence[tuple[ns.WriteOperation, bytes]]) -> SliceLease:
        """As `stage` for each item, with one allocation. The key must be able to write `path`."""
        lease, slicing = self.namespace.slice_leases.hold((), now_s()), self.slicing
        lengths = [slicing.piece_lengths(len(data)) for _, data in items]
        like = _Kind(volume=self.volume.id, path=path)
        request = slicing.allocation(like, list(chain.from_iterable(lengths)), 0)
        try:
            secrets, stored = iter(checked(self.namespace.allocate(lease, [request])[0]).slices), []
            for (operation, data), each in zip(items, lengths, strict=True):
                stored.append((own := list(islice(secrets, len(each))), Memory(data)))
                lease.slices += _add_pieces(operation, own, each)
            with Transfer(self.namespace, self.volume.spaces, lease, is_put=True) as transfer:
                slicing.put_pieces(transfer, stored)
                transfer.finish()
            self._follow_pool(lease)
        except BaseException:
            lease.release()
            raise
        return lease

    def _store_and_commit(
        self, operations: list[ns.WriteOperation], large: dict[int, Memory]
    ) -> list[Outcome]:
        began_s, spares = now_s(), self.namespace.spares
        lease = self.namespace.slice_leases.hold((), began_s)
        try:
            failed = self._store(operations, large, lease)
            ready = [operation for index, operation in enumerate(operations) if index not in failed]
            sizes = [len(memory.view) for index, memory in large.items() if index not in failed]
            shapes = [s for n in sizes if (s := self.slicing.spare_shape(self.volume.id, n))]
            asked_s = now_s()
            if shapes and spares.is_run(began_s, asked_s) and self._uses_spares:
                *outcomes, refilled = self.namespace.write_all([*ready, refill(shapes, ready[0])])
                if not isinstance(refilled, HoldfastError) and self._uses_spares:
                    spares.add(shapes, refilled, asked_s)
            else:
                outcomes = self.namespace.write_all(ready)
            if shapes:
                spares.note_end(now_s())
        finally:
            lease.release()
        committed = iter(outcomes)
        return [failed[i] if i in failed else next(committed) for i in range(len(operations))]

    def _store(
        self, operations: list[ns.WriteOperation], large: dict[int, Memory], lease: SliceLease
    ) -> dict[int, HoldfastError]:
        """Puts each operation's data and adds its pieces. Returns the failures by index."""
        slicing = self.slicing
        lengths = {i: slicing.piece_lengths(len(memory.view)) for i, memory in large.items()}
        secrets = self._take_spares(slicing, large, lease)
        missing = [index for index in large if index not in secrets]
        requests = [slicing.allocation(operations[i], lengths[i], sum(lengths[i])) for i in missing]
        failed: dict[int, HoldfastError] = {}
        for index, outcome in zip(missing, self.namespace.allocate(lease, requests), strict=True):
            if isinstance(outcome, HoldfastError):
                failed[index] = outcome
            else:
                secrets[index] = outcome.slices
        for index, each in secrets.items():
            lease.slices += _add_pieces(operations[index], each, lengths[index])
        try:
            with Transfer(self.namespace, self.volume.spaces, lease, is_put=True) as transfer:
                slicing.put_pieces(transfer, [(each, large[i]) for i, each in secrets.items()])
                transfer.finish()
            self._follow_pool(lease)
        except HoldfastError as error:
            failed = {index: failed.get(index, error) for index in large}
        return failed

    def _take_spares(
        self, slicing: Slicing, large: dict[int, Memory], lease: SliceLease
    ) -> dict[int, Sequence[bytes]]:
        oldest_s = now_s() - self.namespace.slice_leases.grace_s * RENEW_AT
        secrets: dict[int, Sequence[bytes]] = {}
        for index, memory in large.items() if self._uses_spares else ():
            shape = slicing.spare_shape(self.volume.id, len(memory.view))
            if shape and (spare := self.namespace.spares.take(shape, oldest_s)):
                secrets[index] = [spare.secret]
                lease.place([spare.secret], spare.spaces)
                lease.slices.append(slice_id_of(spare.secret))
                lease.renewed_at_s = min(lease.renewed_at_s, spare.allocated_at_s)
        return secrets

    def _commit_stream(self, operation: ns.WriteOperation, source: Any) -> ns.OperationResult:
        with Stream(self, operation) as stream:
            while data := source.read(STREAM_BUFFER_BYTES):
                stream.write(data)
            if data is None:
                raise InvalidArgument("the file object is non-blocking, and has no data yet")
            return stream.commit()


class Stream(Closing):
    """Writes data of unknown length for one operation, using bounded memory.

    Each new slice is as large as all earlier ones together, so even a large file has few slices.
    With `expected_bytes`, a new slice has room for all the data that is still expected.
    """

    def __init__(
        self, writer: Writer, operation: ns.WriteOperation, expected_bytes: int = 0
    ) -> None:
        self._expected_bytes = expected_bytes - expected_bytes % STREAM_BUFFER_BYTES
        self._writer = writer
        self._slicing = writer.slicing
        self._operation = operation
        self._buffer = bytearray()
        self._sent_bytes = 0
        self._free_chunks = 0
        self._secret = b""
        self._lease = writer.namespace.slice_leases.hold((), now_s())
        self._transfer = Transfer(writer.namespace, writer.volume.spaces, self._lease, is_put=True)

    def reserve(self) -> None:
        """Allocates the first slice now, if at least a whole buffer is expected."""
        if self._expected_bytes and not self._secret:
            self._allocate_slice()

    def write(self, data: Any) -> int:
        """Adds data, and returns its length. The caller may reuse its memory afterwards."""
        if type(data) is bytes and len(data) == STREAM_BUFFER_BYTES and not self._buffer:
            self._send(data)
            return len(data)
        with Memory(data) as memory:
            done, nbytes = 0, len(memory.view)
            while done < nbytes:
                end = min(nbytes, done + STREAM_BUFFER_BYTES - len(self._buffer))
                self._buffer += memory.view[done:end]
                done = end
                if len(self._buffer) == STREAM_BUFFER_BYTES:
                    full, self._buffer = self._buffer, bytearray()
                    self._send(full)
        return nbytes

    def contents(self) -> tuple[Layout, bytearray]:
        """Returns the layout of the sent data, valid until `close`, and the unsent rest."""
        self._transfer.finish()
        extents: list[FileExtent] = []
        for piece in self._operation.pieces:
            offset = extents[-1].end if extents else 0
            extents.append(
                FileExtent(offset, piece.length, 0, piece.slice, self._slicing.largest_class, 0)
            )
        entry = ns.NamedInode(path=self._operation.path, inode=ns.Inode(size=self._sent_bytes))
        return Layout(entry, extents, self._lease), self._buffer

    @property
    def operation(self) -> ns.WriteOperation:
        """The operation that `commit` will send."""
        return self._operation

    def commit(self) -> ns.OperationResult:
        if not self._sent_bytes:
            return self._writer.commit(self._operation, self._buffer)
        if self._buffer:
            lengths = self._slicing.piece_lengths(len(self._buffer))
            secrets = self._allocate(lengths, len(self._buffer))
            self._slicing.put_pieces(self._transfer, [(secrets, Memory(self._buffer))])
            _add_pieces(self._operation, secrets, lengths)
        self._transfer.finish()
        return self._writer.namespace.write(self._operation)

    def close(self) -> None:
        """Stops the transfer. Uncommitted data is then garbage-collected."""
        self._transfer.cancel()
        self._lease.release()

    def _send(self, data: bytes | bytearray) -> None:
        pieces, count = self._operation.pieces, len(data) // self._slicing.chunk_bytes
        if not self._free_chunks:
            self._allocate_slice()
        if not pieces or pieces[-1].slice != slice_id_of(self._secret):
            pieces.add(slice=slice_id_of(self._secret))
        first = pieces[-1].length // self._slicing.chunk_bytes
        keys = [write_key(self._secret, first + index) for index in range(count)]
        self._transfer.add(self._slicing.largest_class, keys, Memory(data).region, 0)
        pieces[-1].length += len(data)
        self._sent_bytes += len(data)
        self._free_chunks -= count

    def _allocate_slice(self) -> None:
        expected = max(0, self._expected_bytes - self._sent_bytes)
        wanted = expected or max(STREAM_BUFFER_BYTES, self._sent_bytes)
        capacity = min(self._slicing.slice_bytes_max, wanted)
        (self._secret,) = self._allocate([capacity], expected or STREAM_BUFFER_BYTES)
        self._free_chunks = capacity // self._slicing.chunk_bytes

    def _allocate(self, lengths: list[int], added_bytes: int) -> Sequence[bytes]:
        """Allocates slices under the stream's slice lease, and returns their write secrets."""
        size, began_s = self._sent_bytes + added_bytes, now_s()
        check_file_size(self._operation.offset + size)
        request = self._slicing.allocation(self._operation, lengths, size)
        secrets = checked(self._writer.namespace.allocate(self._lease, [request])[0]).slices
        if not self._lease.slices:
            self._lease.renewed_at_s = began_s
        self._lease.slices += map(slice_id_of, secrets)
        return secrets


def _add_pieces(
    operation: ns.WriteOperation, secrets: Sequence[bytes], lengths: list[int]
) -> list[bytes]:
    """Appends a piece for each new slice, and returns the ids of the slices."""
    slice_ids = [slice_id_of(secret) for secret in secrets]
    for slice_id, length in zip(slice_ids, lengths, strict=True):
        operation.pieces.add(slice=slice_id, length=length)
    return slice_ids


def _is_stream(data: Any) -> bool:
    if not hasattr(data, "read"):
        return False
    try:
        memoryview(data).release()  # An mmap also has `read`, but is treated as memory.
    except TypeError:
        return True
    return False


def _fits_inline(operation: ns.WriteOperation, nbytes: int) -> bool:
    may_be_inline = operation.kind in (_Kind.PUT, _Kind.WRITE)
    return not nbytes or (may_be_inline and operation.offset + nbytes <= INLINE_BYTES_MAX)
