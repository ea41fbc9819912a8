"""The content of a new file, which its writer can change anywhere until it is committed."""

from __future__ import annotations

from typing import Any

from holdfast._volumes.data.memory import Memory
from holdfast._volumes.data.reading import Range, Reader
from holdfast._volumes.data.writing import STREAM_BUFFER_BYTES, Stream, Writer
from holdfast.errors import PermissionDenied
from holdfast_kvstore.namespace.rules import check_file_size
from holdfast_kvstore.objects.extents import FileExtent, clip, splice
from holdfast_proto import namespace_pb2 as ns


class Draft:
    """An uncommitted file. Each write is appended to one `Stream`, and its file offset is noted.

    If the file was written from start to end, the commit takes the stream as it is. Otherwise it
    reads the stream back, and writes the file again in order.
    """

    def __init__(self, reader: Reader, writer: Writer, put: ns.WriteOperation) -> None:
        self._reader, self._writer, self._put = reader, writer, put
        self._stream = self._new_stream()
        self._streamed_bytes = 0
        self._extents: list[FileExtent] = []
        """The written file extents. Each `slice_offset` is an offset in the stream."""
        self._run_start = self._run_end = 0
        """The range of the latest consecutive writes, which has no extent yet."""
        self.size = 0
        permitted = writer.volume.permitted
        self.may_read = not any("read" in it.actions and not it.prefixes for it in permitted)
        """Whether the access key can read back the data that was sent."""

    def write(self, offset: int, data: Any) -> int:
        if offset != self._run_end:
            self._end_run()
            self._run_start = self._run_end = offset
        if nbytes := self._stream.write(data):
            self._streamed_bytes += nbytes
            self._run_end += nbytes
            self.size = max(self.size, self._run_end)
        return nbytes

    def truncate(self, size: int) -> None:
        check_file_size(size)
        self._end_run()
        self._extents, self.size = clip(self._extents, 0, size), size

    def read(self, start: int, end: int) -> bytearray:
        self._end_run()
        sent, unsent = self._stream.contents()
        data, ranges = bytearray(end - start), []
        for extent in clip(self._extents, start, end):
            first, last = extent.slice_offset, extent.slice_offset + extent.length
            cut, shift = max(first, min(last, sent.size)), extent.offset - start - first
            if first < cut:
                ranges.append(Range(sent, first, cut, first + shift))
            if cut < last:
                data[cut + shift : last + shift] = unsent[cut - sent.size : last - sent.size]
        if ranges and not self.may_read:
            raise PermissionDenied(
                f"replacing {self._put.path!r} with a large file that is written out of order "
                "needs an access key that may read"
            )
        if ranges:
            with Memory(data) as memory:
                self._reader.read(ranges, memory)
        return data

    def forbid_replacing(self, aside: str = "") -> None:
        """Makes `commit` raise AlreadyExists if the path has a file by then. With `aside`, the file
        gets that path instead, and a mode that lets only its owner read it."""
        for put in (self._put, self._stream.operation):
            put.if_absent = True
            if aside:
                put.path, put.if_match, put.attributes.mode = aside, "", 0o600

    def commit(self) -> ns.OperationResult:
        self._end_run()
        unmoved = sum(it.length for it in self._extents if it.offset == it.slice_offset)
        if unmoved == self.size == self._streamed_bytes:
            return self._stream.commit()
        check_file_size(self.size)
        with self._new_stream() as ordered:
            for start in range(0, self.size, STREAM_BUFFER_BYTES):
                ordered.write(self.read(start, min(self.size, start + STREAM_BUFFER_BYTES)))
            return ordered.commit()

    def discard(self) -> None:
        """Abandons the uncommitted data, which is then garbage-collected."""
        self._stream.close()

    def _new_stream(self) -> Stream:
        put = ns.WriteOperation()
        # Copy the operation, because each stream adds its own slices to it.
        put.CopyFrom(self._put)
        return Stream(self._writer, put)

    def _end_run(self) -> None:
        if length := self._run_end - self._run_start:
            run = FileExtent(self._run_start, length, self._streamed_bytes - length, b"", 0, 0)
            splice(self._extents, self._run_start, self._run_end, [run])
            self._run_start = self._run_end
