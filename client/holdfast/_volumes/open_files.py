"""The file objects that `Volume.open` returns."""

from __future__ import annotations

import contextlib
import io
import operator
import os
import secrets
from typing import IO, Any, cast

from holdfast._volumes.data.compaction import compact_if_due
from holdfast._volumes.data.draft import Draft
from holdfast._volumes.data.memory import Memory
from holdfast._volumes.data.reading import Layout, Range, Reader
from holdfast._volumes.data.writing import STREAM_BUFFER_BYTES, Writer
from holdfast._volumes.operations import checked_offset, clamped_range, write_operation
from holdfast._volumes.values import Entry, entry_of
from holdfast.errors import AlreadyExists, HoldfastError, InvalidArgument
from holdfast_kvstore.objects.limits import FILE_BYTES_MAX
from holdfast_kvstore.objects.names import encode_file_path
from holdfast_kvstore.runtime.saves import Save, SaveState, TextSave
from holdfast_proto import namespace_pb2 as ns

_READ_BUFFER_BYTES = 1 << 20
_MODES = ("r", "w", "x", "a", "r+", "w+", "x+")
_Kind = ns.WriteOperation


def open_file(
    reader: Reader, writer: Writer, put: ns.WriteOperation, mode: str, encoding: str | None
) -> IO[Any]:
    """Opens `put.path`. `put` is the operation that creates the file, if the mode does that."""
    is_binary = "b" in mode
    access = mode.replace("b" if is_binary else "t", "", 1)
    if access not in _MODES:
        raise InvalidArgument(f"mode {mode!r} is not one of {', '.join(_MODES)}, with 'b' or 't'")
    file: Any
    if access == "r":
        file = ReadableFile(_RawFile(reader, reader.open(put.path)), _READ_BUFFER_BYTES)
    else:
        file = WritableFile(reader, writer, put, access)
    text = io.TextIOWrapper if access == "r" else TextSave
    return cast(IO[Any], file if is_binary else text(file, encoding or "utf-8"))


class _RawFile(io.RawIOBase):
    def __init__(self, reader: Reader, file: Layout) -> None:
        self._reader = reader
        self._file = file
        self._position = 0
        self.entry = entry_of(file.entry)
        self.name = self.entry.path
        self.mode = "rb"

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        self._position = _position(offset, whence, self._position, self._file.size)
        return self._position

    def readinto(self, buffer: Any) -> int:
        with Memory(buffer) as memory:
            length = len(memory.view)
            if length <= _READ_BUFFER_BYTES:  # End the read at a 1 MiB boundary, as most chunks do.
                length = min(length, _READ_BUFFER_BYTES - self._position % _READ_BUFFER_BYTES)
            start, end = clamped_range(self._file.size, self._position, length)
            self._reader.read([Range(self._file, start, end, 0)], memory)
        self._position += end - start
        return end - start

    def readall(self) -> bytes:
        start, end = clamped_range(self._file.size, self._position, None)
        data = self._reader.read_bytes(self._file, start, end)
        self._position += len(data)
        return data

    def close(self) -> None:
        self._file.release()
        super().close()


class ReadableFile(io.BufferedReader):
    """One version of a file. It stays readable if the file is changed or deleted meanwhile."""

    @property
    def entry(self) -> Entry:
        """The attributes of this version."""
        return cast(_RawFile, self.raw).entry


class WritableFile(Save, io.BufferedIOBase):
    """A file that is open for writing. One thread uses it at a time.

    In the modes "w" and "x", the file appears atomically when it is closed: see `Volume.open`. In
    the others it is changed in place, and each flush is durable and visible.
    """

    def __init__(self, reader: Reader, writer: Writer, put: ns.WriteOperation, access: str) -> None:
        self._reader, self._writer, self._access = reader, writer, access
        self._draft: Draft | None = None
        self.save_state = SaveState(f"file {put.path!r} of volume {writer.volume.name}")
        self._buffer = bytearray()
        """Unflushed data of an in-place write. It ends at `_position`."""
        self._position = 0
        self._has_left_order = False
        self.name, self.mode = put.path, f"{access[0]}b{access[1:]}"
        self.entry: Entry | None = None
        """The file's attributes after the last change that was stored."""
        encode_file_path(put.path)
        put.if_absent = put.if_absent or access[0] in "xa"
        if access == "a":
            with contextlib.suppress(AlreadyExists):
                writer.namespace.write(put)
        if access[0] in "wx":
            self._check_conditions(put.if_absent, put.if_match)
            self._draft = Draft(reader, writer, put)
        else:
            with reader.open(put.path, to_write=True) as file:
                self.name, self._position = file.entry.path, file.size if access == "a" else 0
        self._warn_if_left_open()

    def readable(self) -> bool:
        """Returns whether the mode has "+"."""
        return "+" in self._access

    def writable(self) -> bool:
        return True

    def seekable(self) -> bool:
        """Returns True unless the file is open for appending."""
        return self._access != "a"

    def tell(self) -> int:
        return self._position

    def write(self, data: Any) -> int:
        """Writes at the position, or at the file's end in mode "a"."""
        self._check_open()
        try:
            if self._draft is not None:
                nbytes = self._draft.write(self._position, data)
                self._position += nbytes
                return nbytes
            with Memory(data) as memory:
                self._buffer += memory.view[:]
                nbytes = len(memory.view)
        except BaseException as error:
            # Discard the file, so that a later `close` does not store it without this data.
            self._abandon(f"a write raised {type(error).__name__}")
            self.save_state.write_error = error
            raise
        self._position += nbytes
        if len(self._buffer) >= STREAM_BUFFER_BYTES:
            self.flush()
        return nbytes

    def flush(self) -> None:
        """Stores what was written in place. A new file is not stored before it is closed."""
        if self._buffer:
            kind = _Kind.APPEND if self._access == "a" else _Kind.WRITE
            operation = write_operation(kind, self._writer.volume.id, self.name)
            if kind == _Kind.WRITE:
                operation.offset = self._position - len(self._buffer)
            data, self._buffer = self._buffer, bytearray()
            self._stored(self._writer.commit(operation, data))

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        self._check_open()
        if not self.seekable():
            raise io.UnsupportedOperation("a file that is open for appending cannot seek")
        size = 0 if self._draft is None else self._draft.size
        if whence == os.SEEK_END and self._draft is None:
            self.flush()
            query = ns.ReadOperation(
                kind=ns.ReadOperation.STAT, volume=self._writer.volume.id, path=self.name
            )
            size = self._writer.namespace.read(query).entry.inode.size
        position = _position(offset, whence, self._position, size)
        if position != self._position:
            self._leave_order()
            self._position = position
        return position

    def read(self, size: int | None = -1) -> bytes:
        """Reads the file as it is now."""
        self._check_open()
        if not self.readable():
            raise io.UnsupportedOperation("the file is not open for reading")
        self.flush()
        length = None if size is None or size < 0 else size
        if self._draft is not None:
            data = bytes(self._draft.read(*clamped_range(self._draft.size, self._position, length)))
        else:
            wanted = clamped_range(FILE_BYTES_MAX, self._position, length)
            with self._reader.open_range(self.name, *wanted) as file:
                start, end = clamped_range(file.size, self._position, length)
                data = self._reader.read_bytes(file, start, end)
        self._position += len(data)
        return data

    def read1(self, size: int = -1) -> bytes:
        return self.read(size)

    def truncate(self, size: int | None = None) -> int:
        """Sets the file's size; by default to the position."""
        self._check_open()
        self._leave_order()
        size = checked_offset("size", self._position if size is None else operator.index(size))
        if self._draft is not None:
            self._draft.truncate(size)
        else:
            operation = write_operation(_Kind.TRUNCATE, self._writer.volume.id, self.name)
            operation.size = size
            self._stored(self._writer.namespace.write(operation))
        return size

    def discard(self) -> None:
        """Closes the file, and drops the data that is not stored yet."""
        draft, self._draft, self._buffer = self._draft, None, bytearray()
        if draft is not None:
            draft.discard()
        super().close()

    def close(self) -> None:
        """Stores everything durably and closes the file. Raises if the data was not stored."""
        self.save_state.end()
        try:
            if self._draft is not None and self.save_state.doubt:
                self._store_without_replacing(self._draft)
            else:
                self._store()
        finally:
            self.discard()
        self.save_state.raise_write_error()

    def _store_without_replacing(self, draft: Draft) -> None:
        """Stores a file that may be incomplete: at its path if that is free, or else beside it."""
        state, (directory, slash, name) = self.save_state, self.name.rpartition("/")
        aside = f"{directory}{slash}.{name[:50]}.unsaved-{secrets.token_hex(4)}"
        if self._is_path_free():
            draft.forbid_replacing()
            self._store()
            state.warn(f"was stored, and may be incomplete: {state.doubt}")
            return
        draft.forbid_replacing(aside)
        try:
            self._store()
            fate = f"The new data is in {aside!r}"
        except HoldfastError as error:
            fate = f"The new data could not be kept ({error})"
        state.refuse(
            f"was not replaced, because {state.doubt}. {fate}. To replace a file, close it by a "
            "`with` block of its own"
        )

    def _check_conditions(self, if_absent: bool, if_match: str = "") -> None:
        """Sends an empty allocation, to check the permission and conditions before any data."""
        probe = write_operation(_Kind.ALLOCATE, self._writer.volume.id, self.name, if_absent)
        probe.if_match = if_match
        self._writer.namespace.write(probe)

    def _leave_order(self) -> None:
        """Prepares for an out-of-order write. Reordering a draft means reading it back. If the
        access key may not read, a draft that replaces no file is stored now, and the file is then
        changed in place."""
        if self._draft is not None and not (self._draft.may_read or self._has_left_order):
            self._has_left_order = True
            if self._is_path_free():
                self._draft.forbid_replacing()
                self._store()
        self.flush()

    def _is_path_free(self) -> bool:
        try:
            self._check_conditions(if_absent=True)
        except AlreadyExists:
            return False
        return True

    def _store(self) -> None:
        if (draft := self._draft) is not None:
            try:
                self.entry = entry_of(draft.commit().entry)
            except BaseException:
                self.discard()
                raise
            draft.discard()
            self._draft = None
        self.flush()

    def _has_pending_change(self) -> bool:
        return self._draft is not None or bool(self._buffer)

    def _is_blank(self) -> bool:
        return not (self._buffer if self._draft is None else self._draft.size)

    def _stored(self, result: ns.OperationResult) -> None:
        self.entry = entry_of(result.entry)
        compact_if_due(self._reader, self._writer, result)

    def _check_open(self) -> None:
        if self.closed:
            raise ValueError("I/O operation on closed file")


def _position(offset: int, whence: int, position: int, size: int) -> int:
    bases = {os.SEEK_SET: 0, os.SEEK_CUR: position, os.SEEK_END: size}
    if whence not in bases or bases[whence] + offset < 0:
        raise ValueError(f"cannot seek to offset {offset} with whence {whence}")
    return bases[whence] + offset
