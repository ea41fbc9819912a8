"""Changes the tree of one volume in the store, with its usage, versions and change log."""

from __future__ import annotations

from holdfast_kvstore.namespace.editor import Editor
from holdfast_kvstore.namespace.tree import Node, Tree
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace import catalog, versions
from holdfast_metanode.state.namespace.change_log import ChangeLog
from holdfast_metanode.state.namespace.change_paths import ChangePaths
from holdfast_metanode.state.namespace.layers import stack_of
from holdfast_metanode.state.namespace.rows import ORPHAN, WritableRows
from holdfast_metanode.state.namespace.slices import Slices
from holdfast_metanode.state.sites.revisions import note_change
from holdfast_metanode.store.interface import Writer
from holdfast_metanode.upgrade.rules import Rules
from holdfast_proto import meta_pb2 as meta
from holdfast_proto import namespace_pb2 as ns

_TRIMMED_CHANGES_MAX = 1024


class VolumeEditor(Editor):
    """Edits one volume for one command, or for a group of commands. Call `save` at the end."""

    rows: WritableRows

    def __init__(
        self,
        writer: Writer,
        volume: ns.VolumeRecord,
        usage: meta.VolumeUsage,
        slices: Slices,
        now_ms: int,
        rules: Rules,
    ) -> None:
        rows = WritableRows(writer, stack_of(writer, volume.layer), slices, volume)
        super().__init__(Tree(rows, volume), rows, now_ms)
        self.rules = rules
        self.writer = writer
        self.slices = slices
        self.usage = usage
        self.log = ChangeLog(writer, volume, now_ms)
        self.confines_links, self.tracks_moves = rules.confines_links, rules.tracks_moves
        self.tracks_inodes = rules.tracks_inodes
        self.work_per_lookup = 1 + rows.depth // 8
        self._first_position = volume.position
        has_paths = rows.depth > 1 and rules.supports_merges
        self._paths = ChangePaths(writer, volume.layer, self.tree, rows) if has_paths else None

    def begin_command(self, now_ms: int) -> None:
        """Prepares to reuse this editor for the next command. It resets the lookup count and the
        cached directories, so that the command counts the same work as with a new editor."""
        self.now_ms = self.log.now_ms = now_ms
        self.tree.lookups = 0
        self.tree.reset_directories()

    def save(self) -> None:
        """Writes the buffered records, except for the tenant's usage."""
        super().save()
        # A group of commands may add more changes than a normal trim removes, so trim those too.
        added = self.volume.position - self._first_position
        is_many = added > _TRIMMED_CHANGES_MAX // 2 and self.rules.trims_long_batches
        self.log.trim(_TRIMMED_CHANGES_MAX + added * is_many)
        if not added and self.rows.has_written:
            note_change(self.writer, self.volume, self.now_ms, self.rules)
        catalog.put_volume(self.writer, self.volume)

    def check_quotas(self, nbytes: int, files: int) -> None:
        catalog.check_quotas(self.volume, self.usage, nbytes, files)

    def count(self, nbytes: int, files: int) -> None:
        catalog.count_usage(self.volume, self.usage, nbytes, files)

    def record(self, kind: str, node: Node, source: str = "") -> None:
        self.log.append(kind, node, source)
        self.add_path(kind, node, source)

    def add_path(self, kind: str, node: Node, source: str = "") -> None:
        """Copies the directory entries that lead to a change into the top layer, so that a diff
        finds the change. `record` calls this too."""
        if self._paths is not None:
            self._paths.add(kind, node, source)

    def next_etag(self) -> str:
        return self.chosen_etag or self.log.next_etag()

    def is_retained(self, replaced: Node | None) -> bool:
        return versions.is_retained(self, replaced)

    def begin_version(self, key: bytes, replaced: Node | None) -> int:
        return versions.begin_version(self, key, replaced) if self.volume.versioning else 0

    def add_orphan(self, number: int) -> None:
        """Queues a deleted directory for `sweep_orphans`, which empties it."""
        self.rows.put(ORPHAN + number.to_bytes(8, "big"), b"/")
        queue_orphans(self.writer, self.volume)


def queue_orphans(writer: Writer, volume: ns.VolumeRecord) -> None:
    """Makes garbage collection look through all deleted directories (orphans) of `volume`."""
    writer.put(tables.u64_key(tables.ORPHAN_QUEUE, volume.id), b"")
