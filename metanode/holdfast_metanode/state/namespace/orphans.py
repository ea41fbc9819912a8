"""Empties deleted directories, in steps of bounded work.

With versioning, the directory's inode is replaced by a note of its deletion, and its files become
archived versions. The note reserves version numbers for them. So a later write to one of those keys
gets a newer version, even if the sweep has not reached the key yet.
"""

from __future__ import annotations

from itertools import islice

from holdfast_kvstore.namespace.editor import bytes_freed, new_inode
from holdfast_kvstore.namespace.entries import delete_entry, scan_entries
from holdfast_kvstore.namespace.links import Limit, narrowed
from holdfast_kvstore.namespace.tree import DIRECTORY, FILE, Node, inode_key
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace import versions
from holdfast_metanode.state.namespace.editor import VolumeEditor
from holdfast_metanode.state.namespace.rows import ORPHAN
from holdfast_proto import namespace_pb2 as ns

_ARCHIVING_WEIGHT = 4
_ROW_NAME_BYTES = 448


def keep_versions(editor: VolumeEditor, directory: Node, limit: Limit) -> None:
    """Makes the sweep archive the files of a directory that has just been deleted.

    `limit` is the limit that applied to the symbolic links in the directory.
    """
    note = new_inode(DIRECTORY, editor.now_ms)
    editor.next_number()  # Reserves a spare version number for `archive_deleted`.
    note.version, note.target = editor.next_number(), directory.path.decode()
    note.edited = editor.volume.versioning == ns.VERSIONING_SUSPENDED
    if limit is not None:
        note.link_limit.CopyFrom(limit)
    editor.update(directory.number, note)


def sweep_orphans(editor: VolumeEditor, budget: int) -> int:
    """Deletes some of what lies in deleted directories (orphans), and returns the work done.

    Each orphan's row stores the name at which to continue. The volume's row in the queue stores the
    orphan at which to continue, so that the whiteouts of finished orphans are not scanned again.
    """
    queue_key = tables.u64_key(tables.ORPHAN_QUEUE, editor.volume.id)
    rows, writer = editor.rows, editor.writer
    done, touched = 0, editor.slices.touched
    while done + editor.slices.touched - touched < budget:
        start = writer.get(queue_key)
        if start is None:
            break
        key, value = next(rows.scan(ORPHAN, start), (b"", b""))
        done += rows.depth
        if not key:
            writer.delete(queue_key)
        elif not value:
            writer.put(queue_key, key + b"\0")
        else:
            stored = rows.get(inode_key(int.from_bytes(key, "big")))
            note = ns.Inode.FromString(stored) if stored else None
            weight = 2 + rows.depth // 8
            if note is not None:
                weight *= _ARCHIVING_WEIGHT * (1 + len(note.target) // _ROW_NAME_BYTES)
            count = max(1, (budget - done) // weight)
            done += weight * _sweep_directory(editor, key, value[1:], count, note)
    return done


def _sweep_directory(
    editor: VolumeEditor, key: bytes, start: bytes, count: int, note: ns.Inode | None
) -> int:
    rows, directory = editor.rows, int.from_bytes(key, "big")
    entries = list(islice(scan_entries(rows, directory, start), count + 1))
    touched_max = editor.slices.touched + 4 * count
    for done, (name, number) in enumerate(entries):
        if done == count or editor.slices.touched > touched_max:
            rows.put(ORPHAN + key, b"/" + name)
            return done
        if not number:
            continue
        inode = editor.tree.inode(number)
        node = Node(note.target.encode() + name if note else b"", number, inode)
        limit = None
        if note is not None and inode.kind != FILE:
            limit = narrowed(*(it.link_limit for it in (note, inode) if it.HasField("link_limit")))
        if limit is not None:
            inode.link_limit.CopyFrom(limit)
        # Drop null versions if versioning was suspended at the deletion (`note.edited`).
        if note is not None and not inode.implicit and (inode.version or not note.edited):
            versions.archive_deleted(editor, node, note.version, note.mtime_ns)
        editor.count(-bytes_freed(inode), -(not inode.implicit))
        delete_entry(rows, directory, name)
        editor.unlink(number, inode)
        if note is not None and inode.kind == DIRECTORY and inode.size:
            inode.CopyFrom(note)
            inode.target = node.path.decode()
            if limit is not None:
                inode.link_limit.CopyFrom(limit)
            editor.update(number, inode)
    rows.delete(ORPHAN + key)
    if note is not None:
        rows.delete(inode_key(directory))
    return len(entries)
