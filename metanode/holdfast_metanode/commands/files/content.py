"""The layout of a stored file while an operation changes it."""

from __future__ import annotations

from holdfast_kvstore.namespace import operations as ops
from holdfast_kvstore.objects import extents as layout
from holdfast_metanode.commands.files.context import Batch
from holdfast_metanode.state.namespace.editor import VolumeEditor
from holdfast_metanode.state.namespace.extent_pages import END, is_paged
from holdfast_metanode.state.namespace.extent_tree import ExtentTree, check_extent_count
from holdfast_proto import namespace_pb2 as ns

_REPORTED_BYTES_MIN, _REPORTED_BYTES_MAX = 512 << 10, 1 << 30


class StoredContent:
    """Implements `Content` for a stored file: edits `inode`, and reports the layout in `result`."""

    def __init__(
        self, batch: Batch, editor: VolumeEditor, inode: ns.Inode, result: ns.OperationResult
    ) -> None:
        self._batch, self._editor, self._inode, self._result = batch, editor, inode, result
        self.extents = ExtentTree(batch.writer, inode.extents)
        self._data: list[layout.FileExtent] = []
        self._added = 0

    def cut(self, size: int) -> None:
        self._inode.inline = self._inode.inline[:size]
        self.extents.splice(size, END)

    def write_inline(self, offset: int, data: bytes) -> None:
        self._set_inline(offset, data)
        self.extents.splice(offset, offset + len(data))

    def open_data(self, operation: ops.Update) -> int:
        batch = self._batch
        self._data = batch.slices.extents_of(operation.data.pieces, operation.target.volume, 0)
        batch.other_work += len(operation.ranges)
        return self._data[-1].end if self._data else 0

    def write(self, start: int, end: int, data_offset: int) -> None:
        clipped = layout.clip(self._data, data_offset, data_offset + end - start)
        new = layout.moved(clipped, start - data_offset)
        self._added += len(new)
        check_extent_count(self._added)
        self.extents.splice(start, end, new)

    def punch(self, start: int, end: int) -> None:
        if covered := len(self._inode.inline[start:end]):
            self._set_inline(start, bytes(covered))
        self.extents.splice(start, end)

    def finish(self, size: int) -> int:
        set_extents(self._editor, self._inode, self.extents)
        _advise_compaction(self._inode, self.extents, self._result)
        return len(self._inode.inline) + self.extents.stored_bytes

    def _set_inline(self, offset: int, data: bytes) -> None:
        old = self._inode.inline
        self._inode.inline = old[:offset].ljust(offset, b"\0") + data + old[offset + len(data) :]


def set_extents(editor: VolumeEditor, inode: ns.Inode, extents: ExtentTree) -> None:
    """Packs `extents` into `inode`, which the caller must store. Raises InvalidArgument."""
    inode.extents = extents.pack(editor.slices.pages, editor.volume.tenant_number)
    is_counted = is_paged(inode.extents)
    inode.replaced_bytes = inode.replaced_bytes + extents.dropped_bytes if is_counted else 0


def _advise_compaction(inode: ns.Inode, extents: ExtentTree, result: ns.OperationResult) -> None:
    """Reports a file's extent count and dead bytes, so that the writer can decide to compact it.

    Dead bytes are bytes of the file's slices that the file no longer uses. Counting them requires
    reading all extents, which is slow if they are stored in pages. For such a file, this reports
    the overwritten bytes instead, each time an eighth of the file has been overwritten.
    """
    result.extent_count = extents.count
    if not is_paged(inode.extents):
        result.dead_bytes = layout.dead_bytes(extents.between(0, END))
        return
    start, result.changed.end = extents.changed
    result.changed.start = min(start, result.changed.end)
    due_bytes = min(max(extents.stored_bytes // 8, _REPORTED_BYTES_MIN), _REPORTED_BYTES_MAX)
    if inode.replaced_bytes >= due_bytes:
        result.dead_bytes, inode.replaced_bytes = inode.replaced_bytes, 0
