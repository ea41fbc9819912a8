"""Deletes a file, a directory, a whole tree, or a version of an object, and undoes a delete."""

from __future__ import annotations

from holdfast_kvstore.errors import ConditionFailed, InvalidArgument
from holdfast_kvstore.namespace import links, names, objects, rules
from holdfast_kvstore.namespace import operations as ops
from holdfast_kvstore.namespace.translation import read_delete
from holdfast_kvstore.namespace.tree import DIRECTORY, SYMLINK, Node
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.names import encode_literal, shortened
from holdfast_metanode.commands.files.context import Batch, declare
from holdfast_metanode.commands.files.permissions import link_limit
from holdfast_metanode.commands.files.rules import describe
from holdfast_metanode.state.namespace import orphans, versions
from holdfast_metanode.state.namespace.editor import VolumeEditor
from holdfast_proto import namespace_pb2 as ns

_SWEPT_AT_ONCE = 1000


@declare(ops.Delete, read_delete, needs=(Action.DELETE_CURRENT,), grows=False, makes_version=True)
def delete(batch: Batch, operation: ops.Delete, result: ns.OperationResult) -> None:
    """Deletes a path. A tree disappears at once, and garbage collection cleans up a large one."""
    editor, path = batch.editor(operation.target.volume), encode_literal(operation.target.path)
    if not path:
        raise InvalidArgument("the root directory cannot be deleted: delete the volume instead")
    if operation.target.as_object:
        if operation.target.version is None:
            _delete_object(batch, operation, result)
        else:
            _delete_version(batch, operation, operation.target.version, result)
        return
    node = names.find_deleted(editor, operation)
    inode = node.inode
    is_tree = inode.kind == DIRECTORY and inode.size > 0
    is_kept = editor.keeps_trees
    limit = links.limit_of(editor.tree, node) if is_tree and is_kept else None
    if (editor.volume.versioning and inode.etag) or (is_kept and not inode.implicit):
        versions.add_delete_marker(editor, node.path, node)
    names.delete(editor, operation, node, result.entry)
    if is_tree:
        if is_kept:
            orphans.keep_versions(editor, node, limit)
        batch.other_work += orphans.sweep_orphans(editor, _SWEPT_AT_ONCE)


@declare(ops.Undelete, lambda _, t, c: ops.Undelete(t, c), needs=(Action.CREATE,))
def undelete(batch: Batch, operation: ops.Undelete, result: ns.OperationResult) -> None:
    """Removes a key's current delete marker, and makes the version below it current again."""
    editor, key = batch.editor(operation.target.volume), encode_literal(operation.target.path)
    marker = versions.find_archived(editor.tree, key, operation.target.version or 0)
    is_marker = marker is not None and marker.node.inode.delete_marker
    if marker is None or not (is_marker and versions.is_latest(editor.tree, marker.node)):
        raise ConditionFailed(
            f"this is not the delete marker of {shortened(operation.target.path)}"
        )
    deleted = next(versions.archived_versions(editor.tree, key, marker.rank - 1), None)
    versions.drop_archived(editor, marker)
    node = versions.restore_newest(editor, key, with_links=True)
    if node is None or deleted is None:
        return
    if node.inode.kind == DIRECTORY:
        for field in ("mode", "uid", "gid"):
            setattr(node.inode, field, getattr(deleted.node.inode, field))
        editor.update(node.number, node.inode)
    elif node.inode.kind == SYMLINK:
        links.confine(
            editor, node, links.limit_of(editor.tree, node), link_limit(batch, operation.target)
        )
    editor.record("mkdir" if node.inode.kind == DIRECTORY else "put", node)
    node.describe(result.entry)


def _delete_object(batch: Batch, operation: ops.Delete, result: ns.OperationResult) -> None:
    """Deletes an object, if it exists. The result is the delete marker, if one is added.

    A conditional delete of a missing object changes nothing. It fails if the condition gives an
    ETag, size or time, and the current version is a delete marker.
    """
    editor, key = batch.editor(operation.target.volume), operation.target.path.encode()
    node = objects.find_object(editor.tree, key)
    if node is None and editor.rules.refuses_vain_changes:
        rules.check_not_below_link(editor, key)
    if node is not None:
        _check_conditions(editor, operation, node)
    elif operation.if_ctime_ns:
        raise ConditionFailed("the object was deleted meanwhile")
    elif operation.target.if_match or _describes_object(operation):
        newest = next(versions.archived_versions(editor.tree, key), None)
        if newest is not None and _describes_object(operation):
            raise ConditionFailed("the object's current version is a delete marker")
        return
    if editor.volume.versioning:
        if node is None:
            batch.check_room()
            rules.check_growth(editor, 0, None)
        versions.add_delete_marker(editor, key, node).describe(result.entry)
    if node is not None:
        _remove(editor, node)


def _describes_object(operation: ops.Delete) -> bool:
    has_field = operation.if_size is not None or operation.if_mtime_s is not None
    return has_field or operation.target.if_match not in ("", "*")


def _delete_version(
    batch: Batch, operation: ops.Delete, version: int, result: ns.OperationResult
) -> None:
    """Deletes one version of an object, and describes it in the result if it existed."""
    editor, key = batch.editor(operation.target.volume), operation.target.path.encode()
    current = objects.find_object(editor.tree, key)
    if current is not None and current.inode.version == version:
        if operation.if_noncurrent:
            raise ConditionFailed(f"this version of {current.quoted} is the current one")
        _check_conditions(editor, operation, current)
        describe(editor.tree, operation.target, current, result)
        _remove(editor, current)
    elif archived := versions.find_archived(editor.tree, key, version):
        _check_conditions(editor, operation, archived.node)
        describe(editor.tree, operation.target, archived.node, result)
        versions.drop_archived(editor, archived)
    if result.entry.is_latest and (restored := versions.restore_newest(editor, key)):
        editor.record("put", restored)


def _remove(editor: VolumeEditor, node: Node) -> None:
    # A directory that has entries is not removed. It is logged as a change of attributes, because a
    # "delete" in the change log means that the whole tree is gone.
    stays = node.inode.kind == DIRECTORY and node.inode.size > 0
    objects.remove_object(editor, node)
    editor.record("attributes" if stays else "delete", node)


def _check_conditions(editor: VolumeEditor, operation: ops.Delete, node: Node) -> None:
    rules.check_conditions(operation.target, node)
    file = objects.as_file(node.inode)
    if operation.if_mtime_s is not None and editor.rules.tracks_moves:
        file.mtime_ns = objects.ObjectTimes(editor.tree).modified_ns(node)
    if (
        operation.if_size not in (None, file.size)
        or operation.if_mtime_s not in (None, file.mtime_ns // 10**9)
        or operation.if_ctime_ns not in (0, file.ctime_ns)
    ):
        raise ConditionFailed(f"{node.quoted} has another size or time", etag=file.etag)
