"""The operations that create, link and rename files, with the limits of the caller's key."""

from __future__ import annotations

from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.namespace import links, names, translation
from holdfast_kvstore.namespace import operations as ops
from holdfast_kvstore.objects.access import Action
from holdfast_metanode.commands.files.context import Batch, declare
from holdfast_metanode.commands.files.permissions import creator_of, link_limit
from holdfast_metanode.commands.files.rules import describe
from holdfast_proto import namespace_pb2 as ns

_LIMIT_BYTES_MAX = 128 << 10


@declare(ops.Create, translation.read_create, needs=(Action.CREATE,), makes_version=True)
def create(batch: Batch, operation: ops.Create, result: ns.OperationResult) -> None:
    """Creates an empty or special file."""
    editor, target = batch.editor(operation.target.volume), operation.target
    node = names.create(editor, operation, creator_of(batch, target))
    describe(editor.tree, target, node, result)


@declare(ops.Mkdir, translation.read_mkdir, needs=(Action.CREATE,))
def mkdir(batch: Batch, operation: ops.Mkdir, result: ns.OperationResult) -> None:
    """Creates a directory."""
    editor = batch.editor(operation.target.volume)
    names.mkdir(editor, operation, creator_of(batch, operation.target)).describe(result.entry)


@declare(ops.Symlink, translation.read_symlink, needs=(Action.CREATE,), makes_version=True)
def symlink(batch: Batch, operation: ops.Symlink, result: ns.OperationResult) -> None:
    """Creates a symbolic link, confined to the paths that its creator may access."""
    editor, target = batch.editor(operation.target.volume), operation.target
    limit = operation.limit if editor.rules.takes_link_limits else None
    if limit is not None and limit.ByteSize() > _LIMIT_BYTES_MAX:
        raise InvalidArgument(f"the limit of a link has at most {_LIMIT_BYTES_MAX} bytes")
    node = names.symlink(editor, operation, creator_of(batch, target))
    describe(editor.tree, target, node, result)
    if editor.confines_links:
        links.confine(editor, node, link_limit(batch, target), limit)


# The new link allows reading and writing the file, so the key needs both rights on the source.
@declare(
    ops.Link,
    translation.read_link,
    needs=(Action.CREATE,),
    source_needs=(Action.READ, Action.WRITE),
)
def link(batch: Batch, operation: ops.Link, result: ns.OperationResult) -> None:
    """Creates a hard link."""
    editor = batch.editor(operation.target.volume)
    names.link(editor, operation, link_limit(batch, operation.target)).describe(result.entry)


@declare(
    ops.Rename,
    translation.read_rename,
    needs=(Action.CREATE,),
    source_needs=(Action.DELETE_CURRENT,),
    makes_version=True,
)
def rename(batch: Batch, operation: ops.Rename, result: ns.OperationResult) -> None:
    """Moves a file or a whole tree."""
    editor = batch.editor(operation.target.volume)
    names.rename(editor, operation, link_limit(batch, operation.target)).describe(result.entry)
