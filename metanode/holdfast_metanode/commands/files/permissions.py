"""Decides whether an access key permits a file operation."""

from __future__ import annotations

from holdfast_kvstore.errors import AlreadyExists
from holdfast_kvstore.namespace import links, objects
from holdfast_kvstore.namespace import operations as ops
from holdfast_kvstore.namespace.tree import Tree, is_directory_path
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.names import encode_literal, shortened
from holdfast_metanode.commands.files.context import Batch, FileOperation
from holdfast_metanode.commands.files.rules import find_target
from holdfast_metanode.state.namespace import versions
from holdfast_metanode.state.rights import VolumeRights
from holdfast_proto import namespace_pb2 as ns

_FOR_CREATORS = {ops.Update, ops.SetAttributes}
"""The operations that a key may apply to a file that it created, even without write access. A mount
needs them, because it first creates an empty file and then fills it."""
_NEVER_REPLACING = {ops.Create, ops.Mkdir, ops.Symlink, ops.Link}
_NEVER_REPLACING |= {ops.PutPart, ops.CopyPart, ops.AbortUpload}
_OnUpload = ops.PutPart | ops.CopyPart | ops.AbortUpload | ops.CompleteUpload


def rights_of(batch: Batch, volume_id: int) -> VolumeRights:
    """Returns what the batch's key may do in a volume."""
    return batch.caller.rights_in_id(batch.writer, volume_id)


def check_paths(batch: Batch, declared: FileOperation, operation: ops.Operation) -> None:
    """Raises PermissionDenied unless the key has the declared actions on the operation's paths.

    It adds the final "/" to a path that the key permits only as a directory.
    """
    rights = rights_of(batch, operation.target.volume)
    needs, exact = declared.needs, operation.target.as_object
    if type(operation) in _FOR_CREATORS and not (exact or operation.target.by_number):
        needs = (Action.CREATE,)
    elif isinstance(operation, ops.Delete) and operation.target.version is not None:
        needs = (Action.DELETE,)
    if operation.target.by_number:
        rights.require("", *needs)
    operation.target.path = rights.require(operation.target.path, *needs, exact=exact)
    if isinstance(operation, ops.FromSource):
        source, rights = operation.source, rights_of(batch, operation.source.volume)
        source.path = rights.require(source.path, *declared.source_needs, exact=exact)


def check_effects(batch: Batch, declared: FileOperation, operation: ops.Operation) -> None:
    """Raises unless the key's rules permit what the operation does to existing files."""
    rights, path = rights_of(batch, operation.target.volume), operation.target.path
    tree = batch.editor(operation.target.volume).tree
    if not rights.allows(Action.WRITE, path):
        if isinstance(operation, _OnUpload):
            upload = batch.uploads(operation.target.volume).get(operation.upload, path)
            if upload.creator != creator_of(batch, operation.target):
                raise rights.refusal(f"change another key's upload of {shortened(path)}")
        if type(operation) in _FOR_CREATORS:
            _check_own_file(batch, rights, tree, operation)
        elif Action.CREATE in declared.needs and type(operation) not in _NEVER_REPLACING:
            _check_new(rights, tree, operation)
    if isinstance(operation, ops.Rename):
        _check_not_revealed(rights, tree, operation)
    is_suspended = tree.volume.versioning == ns.VERSIONING_SUSPENDED
    if is_suspended and declared.makes_version and rights.must_keep_history(path):
        for key in {path, path.removesuffix("/") + "/"}:
            null = versions.find_archived(tree, encode_literal(key), 0)
            if null is not None and not null.node.inode.delete_marker:
                raise rights.refusal(f"replace the old null version of {shortened(key)}")


def creator_of(batch: Batch, target: ops.Target) -> str:
    """Returns the creator id to store in a new file, or "" if the caller may write it anyway."""
    caller = batch.caller
    if caller.key is None or rights_of(batch, target.volume).allows(Action.WRITE, target.path):
        return ""
    return caller.creator_id


def link_limit(batch: Batch, target: ops.Target) -> links.Limit:
    """Returns the paths to which the key confines the symbolic links that it makes or moves."""
    return rights_of(batch, target.volume).reach()


def _check_new(rights: VolumeRights, tree: Tree, operation: ops.Operation) -> None:
    if isinstance(operation, ops.Allocate) and operation.shapes and not operation.size:
        return  # This allocation is not for a put.
    path = encode_literal(operation.target.path)
    found = objects.find_object(tree, path)
    if found is not None and isinstance(operation, ops.Undelete):
        return  # An undelete does not replace an existing file.
    if found is None and not is_directory_path(path):
        found = tree.exact(path + b"/")  # A new file would hide a directory of that name.
    if found is not None and operation.target.if_absent:
        raise AlreadyExists(f"{found.quoted} already exists")
    if found is not None:
        raise rights.refusal(f"replace {found.quoted}")


def _check_own_file(
    batch: Batch, rights: VolumeRights, tree: Tree, operation: ops.Operation
) -> None:
    """Raises unless the caller created the file, and the operation changes no existing bytes."""
    node = find_target(tree, operation.target)
    starts = []
    if isinstance(operation, ops.Update):
        starts = [written.offset for written in operation.ranges if not written.at_end]
        starts += [operation.inline_offset] if operation.data.inline else []
        starts += [size for size in (operation.kept_bytes, operation.new_size) if size is not None]
    is_own = node.inode.creator and node.inode.creator == creator_of(batch, operation.target)
    if not is_own or any(start < node.inode.size for start in starts):
        raise rights.refusal(f"change {node.quoted}")


def _check_not_revealed(rights: VolumeRights, tree: Tree, operation: ops.Rename) -> None:
    """Raises if a rename would move what the key cannot read to a path that it can read."""
    named = encode_literal(operation.source.path)
    tree.check_parent(named, operation.source.parent)
    source = tree.find_guarded(named, operation.source.inode).path.decode()
    is_tree = source.endswith("/")
    path = operation.target.path.removesuffix("/") + "/" if is_tree else operation.target.path
    reaches = rights.allows_some if is_tree else rights.allows
    if (reaches(Action.READ, path) and not rights.allows(Action.READ, source)) or (
        reaches(Action.LIST, path) and not rights.may_stat(source)
    ):
        raise rights.refusal(f"read {shortened(source)}, and so not move it to where it can read")
