"""The short path of the commonest change: small files with new names in existing directories.

It gives the same rows, results and count of work as `put`. Whatever could be refused or needs more
than that, it leaves to `put`.
"""

from __future__ import annotations

from holdfast_kvstore.errors import HoldfastError
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.limits import INLINE_BYTES_MAX, PATH_BYTES_MAX
from holdfast_metanode.commands.files.context import Batch
from holdfast_metanode.commands.files.operations import SmallPuts
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.editor import Editor
from holdfast_metanode.state.namespace.entries import short_entry_key
from holdfast_metanode.state.namespace.rows import INODE
from holdfast_metanode.state.rights import EVERY_PATH
from holdfast_metanode.store.interface import Reader
from holdfast_native import encode_small_files
from holdfast_proto import namespace_pb2 as ns

_ROWS_BYTES_MAX = 8192
"""More than the rows of one small file can be charged."""


def add_small_files(batch: Batch, puts: SmallPuts, results: ns.BatchResults, work_max: int) -> None:
    """Applies the leading puts that it can, perhaps none, and adds a result for each.

    It stops once the batch's work exceeds `work_max`.
    """
    if (found := begin_small_files(batch, puts, puts.count_max)) is None:
        return
    (files, prefixes), now_ms = found, batch.now_ms
    tree, add = files.editor.tree, files.add
    lookups_max = tree.lookups + (work_max - batch.work) // files.editor.work_per_lookup
    for path, content in puts.files:
        if tree.lookups > lookups_max or not path.startswith(prefixes):
            break
        if not add(path, content, now_ms):
            break
    results.MergeFromString(b"".join(files.save()))


def begin_small_files(
    batch: Batch, puts: SmallPuts, count_max: int
) -> tuple[SmallFiles, tuple[str, ...]] | None:
    """Returns None unless the volume takes that many, and otherwise the caller's prefixes too."""
    if not batch.has_room_for(count_max * _ROWS_BYTES_MAX):
        return None
    try:
        prefixes = permitted_prefixes(batch.caller, batch.writer, puts.volume)
        # A put that the key may not make must not open the volume.
        if not puts.first_path.startswith(prefixes):
            return None
        editor = batch.editor(puts.volume)
        catalog.check_quotas(editor.volume, editor.usage, count_max * INLINE_BYTES_MAX, count_max)
    except HoldfastError:
        return None
    if editor.volume.versioning or editor.volume.leases or batch.is_audited:
        return None
    return SmallFiles(editor), prefixes


def permitted_prefixes(caller: Caller, reader: Reader, volume_id: int) -> tuple[str, ...]:
    """A key with rules has further checks to pass where it may only create."""
    if caller.key is None:
        return EVERY_PATH
    rights = caller.rights_in_id(reader, volume_id)
    return rights.prefixes(Action.WRITE if caller.key.scope.rules else Action.CREATE)


class SmallFiles:
    """Gathers new files of one volume. Nothing else may use its editor before `save`."""

    def __init__(self, editor: Editor) -> None:
        self.editor = editor
        self._files: list[tuple[str, bytes, int]] = []
        self._entries: dict[bytes, bytes] = {}
        self._inode_last = editor.volume.inode_last
        self._directories: dict[int, list[int]] = {}
        """By inode number: how many entries it gets, and the time of the last."""
        self._directory: tuple[bytes | None, int | None] = (None, None)

    def add(self, text: str, content: bytes, now_ms: int) -> bool:
        """Returns False, and does nothing, if the put needs the general path."""
        path, tree = text.encode(), self.editor.tree
        cut = path.rfind(b"/") + 1
        if len(content) > INLINE_BYTES_MAX or not cut < len(path) <= PATH_BYTES_MAX or 0 in path:
            return False
        (directory_path, parent), lookups = self._directory, tree.lookups
        if path[:cut] != directory_path:
            self._directory = (path[:cut], parent := tree.directory(path[:cut]))
        key = None if parent is None else short_entry_key(parent, path[cut:])
        if parent is None or key is None or key in self._entries or tree.rows.get(key) is not None:
            if tree.lookups != lookups:  # `put` repeats the search and counts it, if it runs.
                tree.lookups = lookups
                tree.known_directories.pop(path[:cut], None)
            return False
        if (growth := self._directories.get(parent)) is None:
            self.editor.changed_directory(parent)
            growth = self._directories[parent] = [0, 0]
        growth[0] += 1
        growth[1] = now_ms
        tree.lookups += 1
        self._inode_last += 1
        self._entries[key] = self._inode_last.to_bytes(8)
        self._files.append((text, content, now_ms))
        return True

    def save(self) -> list[bytes]:
        """Writes the rows, and returns a serialized `BatchResults` for each file."""
        if not (files := self._files):
            return []
        editor, volume = self.editor, self.editor.volume
        inodes, changes, results = encode_small_files(
            volume.id, files, (INODE, volume.inode_last), (editor.log.prefix, volume.position)
        )
        editor.rows.put_all(self._entries)
        editor.rows.put_all(inodes)
        editor.writer.put_all(changes)
        for number, (count, now_ms) in self._directories.items():
            directory = editor.tree.unsaved[number]
            directory.size += count
            directory.mtime_ns = directory.ctime_ns = now_ms * 1_000_000
        volume.inode_last, volume.position = self._inode_last, volume.position + len(files)
        editor.count(sum([len(content) for _, content, _ in files]), len(files))
        return results
