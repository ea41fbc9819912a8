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
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.editor import Editor, new_inode
from holdfast_metanode.state.namespace.entries import short_entry_key
from holdfast_metanode.state.namespace.tree import FILE, inode_key
from holdfast_metanode.state.rights import EVERY_PATH
from holdfast_proto import namespace_pb2 as ns

_ROWS_BYTES_MAX = 8192
"""More than the rows of one small file can be charged."""


def add_small_files(batch: Batch, puts: SmallPuts, results: ns.BatchResults, work_max: int) -> None:
    """Applies the leading puts that it can, perhaps none, and adds a result for each.

    It stops once the batch's work exceeds `work_max`.
    """
    count_max = puts.count_max
    if not batch.has_room_for(count_max * _ROWS_BYTES_MAX):
        return
    try:
        prefixes = _permitted_prefixes(batch, puts.volume)
        # A put that the key may not make must not open the volume.
        if not puts.first_path.startswith(prefixes):
            return
        editor = batch.editor(puts.volume)
        catalog.check_quotas(editor.volume, editor.usage, count_max * INLINE_BYTES_MAX, count_max)
    except HoldfastError:
        return
    if not (editor.volume.versioning or batch.is_audited):
        lookups_max = editor.tree.lookups + (work_max - batch.work) // editor.work_per_lookup
        _add(editor, puts, prefixes, results, lookups_max)


def _permitted_prefixes(batch: Batch, volume_id: int) -> tuple[str, ...]:
    """A key with rules has further checks to pass where it may only create."""
    key = batch.caller.key
    if key is None:
        return EVERY_PATH
    rights = batch.caller.rights_in_id(batch.writer, volume_id)
    return rights.prefixes(Action.WRITE if key.scope.rules else Action.CREATE)


def _add(
    editor: Editor,
    puts: SmallPuts,
    prefixes: tuple[str, ...],
    results: ns.BatchResults,
    lookups_max: int,
) -> None:
    tree, rows, add_result = editor.tree, editor.rows, results.results.add
    inode = new_inode(FILE, editor.now_ms)
    inode.stored_at_ms = editor.now_ms
    number, nbytes = editor.volume.inode_last, 0
    inodes: dict[bytes, bytes] = {}
    changes: list[tuple[str, int, int, str]] = []
    directory, directory_path, parent = None, None, None
    for (text, content), etag in zip(puts.files, editor.log.next_etags(), strict=False):
        path, size, lookups = text.encode(), len(content), tree.lookups
        cut = path.rfind(b"/") + 1
        if lookups > lookups_max or size > INLINE_BYTES_MAX or not text.startswith(prefixes):
            break
        if not cut < len(path) <= PATH_BYTES_MAX or 0 in path:
            break
        if path[:cut] != directory_path:
            directory, directory_path = None, path[:cut]
            parent = tree.directory(directory_path)
        if parent is None:
            tree.lookups = lookups  # `put` will repeat the search, and count it.
            break
        key = short_entry_key(parent, path[cut:])
        if key is None or rows.get(key) is not None:
            break
        if directory is None:
            directory = editor.changed_directory(parent)
        directory.size += 1
        tree.lookups += 1
        number, nbytes = number + 1, nbytes + size
        rows.put(key, number.to_bytes(8))
        inode.size, inode.etag, inode.inline = size, etag, b""
        entry = add_result().entry
        entry.path, entry.number = text, number
        entry.inode.CopyFrom(inode)
        inode.inline = content
        inodes[inode_key(number)] = inode.SerializeToString()
        changes.append((text, number, size, etag))
    if changes:
        rows.put_all(inodes)
        editor.log.append_puts(changes)
        editor.volume.inode_last = number
        editor.count(nbytes, len(changes))
