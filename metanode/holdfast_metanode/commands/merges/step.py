"""What one step of a merge works on: three trees, and the plan that earlier steps have left."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from holdfast_kvstore.namespace.editor import Editor
from holdfast_metanode.commands.files.context import Batch
from holdfast_metanode.commands.files.open_volumes import OpenVolumes
from holdfast_metanode.commands.merges.base import NextBase
from holdfast_metanode.commands.merges.origin import Origin
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog, layers
from holdfast_metanode.state.namespace.editor import VolumeEditor
from holdfast_metanode.state.namespace.rows import rows_prefix
from holdfast_metanode.state.namespace.selection import Selection
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from holdfast_proto import namespace_pb2 as ns

_WORK_MAX = 4000
"""The rows that one step may touch, so that it does not stall Raft."""
_PAGE_ROWS = 64
_WORK_PER_ROW = 4


class Step:
    """The state of one merge step. Call `save` at the end, and then store the origin's record."""

    def __init__(
        self,
        change: Change,
        command: records.MergeCommand,
        origin: ns.VolumeRecord,
        clone: ns.VolumeRecord,
        selection: Selection,
    ) -> None:
        self.writer = writer = change.writer
        self.command, self.selection = command, selection
        self.origin_record = origin
        self.progress = progress = origin.merge
        self.outcome = ns.MergeOutcome()
        volumes = OpenVolumes(writer)
        self.batch = Batch(change, command.batch, volumes)
        # Count in a separate record. The tenant's usage and quotas apply only to the final result.
        staged, rules = progress.staged, change.hot.rules
        usage = meta.VolumeUsage(used_bytes=staged.used_bytes, files=staged.files)
        self._editor = VolumeEditor(writer, staged, usage, volumes.slices, change.now_ms, rules)
        volumes.editors[origin.id] = self._editor
        self.clone = layers.tree_of(writer, progress.source_layer, clone)
        self.origin = Origin(self.batch, progress, self.clone)
        self.base = NextBase(self.batch, progress.base_layer, clone)
        self._prefix = rows_prefix(progress.staged.private_rows)

    @property
    def is_over(self) -> bool:
        trees = self.clone, self.base.tree
        lookups = sum([tree.lookups * (1 + tree.rows.depth // 8) for tree in trees])
        return self.batch.work + lookups > _WORK_MAX

    @property
    def is_refused(self) -> bool:
        """Whether the merge has met a conflict that no side wins."""
        return self.progress.HasField("last_conflict") and not self.command.request.prefer

    def conflict(self, path: bytes, reason: str) -> bool:
        """Notes a conflict, and returns whether the clone wins it."""
        if path != self.progress.last_conflict:
            self.outcome.conflicts.add(path=path.decode(), reason=reason)
        self.progress.last_conflict = path
        return self.command.request.prefer == ns.MergeRequest.CLONE

    def plan(self, queue: bytes, key: bytes, value: bytes | None) -> None:
        """Adds an item to one of the plan's queues, or removes it if `value` is None."""
        self.batch.other_work += 1
        if value is None:
            self.writer.delete(self._prefix + queue + key)
        else:
            self.writer.put(self._prefix + queue + key, value)

    def planned(self, queue: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yields the keys and values of a queue after the cursor, and advances the cursor."""
        prefix, progress = self._prefix + queue, self.progress
        while rows := list(islice(self.writer.scan(prefix, progress.cursor + b"\0"), _PAGE_ROWS)):
            for key, value in rows:
                progress.cursor = key[len(prefix) :]
                self.batch.other_work += _WORK_PER_ROW
                yield progress.cursor, value

    def save(self) -> None:
        """Writes the buffered rows. It skips the staged volume record, which has the origin's id
        and would overwrite the origin's record."""
        Editor.save(self._editor)
        self.base.save()
        catalog.put_volume(self.writer, self.base.volume)
