"""Decides whether an access key permits a file operation."""

from __future__ import annotations

from holdfast_kvstore.errors import AlreadyExists
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.names import encode_literal, shortened
from holdfast_metanode.commands.files import rules
from holdfast_metanode.commands.files.context import Batch, FileOperation
from holdfast_metanode.state.namespace import links, objects, versions
from holdfast_metanode.state.namespace.tree import Tree, is_directory_path
from holdfast_metanode.state.rights import VolumeRights
from holdfast_proto import namespace_pb2 as ns

_Kind = ns.WriteOperation
_FOR_CREATORS = {_Kind.UPDATE, _Kind.SET_ATTRIBUTES}
"""A mount creates a file empty, and then fills it with these."""
_NEVER_REPLACING = {_Kind.CREATE, _Kind.MKDIR, _Kind.SYMLINK, _Kind.LINK}
_NEVER_REPLACING |= {_Kind.PUT_PART, _Kind.COPY_PART, _Kind.ABORT_UPLOAD}
_ON_UPLOADS = {_Kind.PUT_PART, _Kind.COPY_PART, _Kind.ABORT_UPLOAD, _Kind.COMPLETE_UPLOAD}
_NEW_VERSIONS = {_Kind.PUT, _Kind.CREATE, _Kind.SYMLINK, _Kind.COPY, _Kind.COMPLETE_UPLOAD}
_NEW_VERSIONS |= {_Kind.WRITE, _Kind.APPEND, _Kind.TRUNCATE, _Kind.UPDATE}
_NEW_VERSIONS |= {_Kind.RENAME, _Kind.DELETE}


def rights_of(batch: Batch, volume_id: int) -> VolumeRights:
    """Returns what the batch's key may do in a volume."""
    return batch.caller.rights_in_id(batch.writer, volume_id)


def check_paths(batch: Batch, declared: FileOperation, operation: ns.WriteOperation) -> None:
    """Raises PermissionDenied unless the key has the declared actions on the operation's paths.

    It completes a path that can only mean the directory of a prefix.
    """
    rights, needs, exact = rights_of(batch, operation.volume), declared.needs, operation.as_object
    if operation.kind in _FOR_CREATORS and not (exact or operation.by_number):
        needs = (Action.CREATE,)
    elif operation.kind == _Kind.DELETE and operation.HasField("version"):
        needs = (Action.DELETE,)
    if operation.by_number:
        rights.require("", *needs)
    operation.path = rights.require(operation.path, *needs, exact=exact)
    if source_needs := declared.source_needs:
        is_copy = source_needs == (Action.READ,)
        rights = rights_of(batch, (is_copy and operation.source_volume) or operation.volume)
        operation.source = rights.require(operation.source, *source_needs, exact=exact)


def check_effects(batch: Batch, declared: FileOperation, operation: ns.WriteOperation) -> None:
    """Raises if a key with rules has too little for what the operation would find at its path."""
    rights, path = rights_of(batch, operation.volume), operation.path
    tree = batch.editor(operation.volume).tree
    if not rights.allows(Action.WRITE, path):
        if operation.kind in _ON_UPLOADS:
            upload = batch.uploads(operation.volume).get(operation.upload, path)
            if upload.creator != creator_of(batch, operation):
                raise rights.refusal(f"change another key's upload of {shortened(path)}")
        if operation.kind in _FOR_CREATORS:
            _check_own_file(batch, rights, tree, operation)
        elif Action.CREATE in declared.needs and operation.kind not in _NEVER_REPLACING:
            _check_new(rights, tree, operation)
    if operation.kind == _Kind.RENAME:
        _check_not_revealed(rights, tree, operation)
    is_suspended = tree.volume.versioning == ns.VERSIONING_SUSPENDED
    if is_suspended and operation.kind in _NEW_VERSIONS and rights.must_keep_history(path):
        for key in {path, path.removesuffix("/") + "/"}:
            null = versions.find_archived(tree, encode_literal(key), 0)
            if null is not None and not null.node.inode.delete_marker:
                raise rights.refusal(f"replace the old null version of {shortened(key)}")


def creator_of(batch: Batch, operation: ns.WriteOperation) -> str:
    """Returns the id of the key, if it may go on to fill a new file only because it made it."""
    key = batch.caller.key
    if key is None or rights_of(batch, operation.volume).allows(Action.WRITE, operation.path):
        return ""
    return key.id


def link_limit(batch: Batch, operation: ns.WriteOperation) -> links.Limit:
    """Returns the limit that the key leaves on the links that it makes or moves."""
    return rights_of(batch, operation.volume).reach()


def _check_new(rights: VolumeRights, tree: Tree, operation: ns.WriteOperation) -> None:
    if operation.kind == _Kind.ALLOCATE and operation.shapes and not operation.size:
        return  # It does not stand for a put.
    path = encode_literal(operation.path)
    found = objects.find_object(tree, path)
    if found is not None and operation.kind == _Kind.UNDELETE:
        return  # It leaves a file that exists alone.
    if found is None and not is_directory_path(path):
        found = tree.exact(path + b"/")  # A file of its name would hide it.
    if found is not None and operation.if_absent:
        raise AlreadyExists(f"{found.quoted} already exists")
    if found is not None:
        raise rights.refusal(f"replace {found.quoted}")


def _check_own_file(
    batch: Batch, rights: VolumeRights, tree: Tree, operation: ns.WriteOperation
) -> None:
    """What has been stored stays as it is: the creator can only add to the end."""
    node = rules.find_target(tree, operation)
    starts = [written.offset for written in operation.ranges if not written.at_end]
    starts += [operation.offset] if operation.inline else []
    starts += [operation.kept_bytes] if operation.HasField("kept_bytes") else []
    starts += [operation.new_size] if operation.HasField("new_size") else []
    is_own = node.inode.creator and node.inode.creator == creator_of(batch, operation)
    if not is_own or any(start < node.inode.size for start in starts):
        raise rights.refusal(f"change {node.quoted}")


def _check_not_revealed(rights: VolumeRights, tree: Tree, operation: ns.WriteOperation) -> None:
    """A rename must not bring what the key cannot read to where it can."""
    tree.check_parent(encode_literal(operation.source), operation.source_parent)
    source = tree.find_guarded(encode_literal(operation.source), operation.inode).path.decode()
    is_tree = source.endswith("/")
    path = operation.path.removesuffix("/") + "/" if is_tree else operation.path
    reaches = rights.allows_some if is_tree else rights.allows
    if (reaches(Action.READ, path) and not rights.allows(Action.READ, source)) or (
        reaches(Action.LIST, path) and not rights.may_stat(source)
    ):
        raise rights.refusal(f"read {shortened(source)}, and so not move it to where it can read")
