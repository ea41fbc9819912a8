"""Translates `WriteOperation`, the form on the wire and in the log, into typed operations.

Members of earlier releases apply the same log, and must get the same result. Each kind therefore
gets every field that those releases use for it, even if namespace.proto does not list the field.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from holdfast_kvstore.namespace import operations as ops
from holdfast_kvstore.namespace.operations import Context, Data, Part, Source, Target
from holdfast_proto import namespace_pb2 as ns

_Message = ns.WriteOperation
_Operation = TypeVar("_Operation", bound=ops.Operation)
Read = Callable[[_Message, Target, Context], _Operation]
"""Makes one kind of operation from the message, its target and its context."""


def translate(message: _Message, read: Read[ops.Operation]) -> ops.Operation:
    """Returns the typed operation for `message`. `read` adds the fields specific to its kind."""
    target = Target(
        message.volume,
        message.path,
        message.as_object,
        message.version if message.HasField("version") else None,
        message.inode,
        message.parent,
        message.by_number,
        message.if_absent,
        message.if_match,
    )
    context = Context(
        message.session, message.origin, message.hops, message.source_volume, message.lease
    )
    return read(message, target, context)


def copy_paths_back(operation: ops.Operation, message: _Message) -> None:
    """Copies the paths back to `message`, as the permission check may have added a final "/"."""
    message.path = operation.target.path
    if isinstance(operation, ops.FromSource):
        message.source = operation.source.path


def data_of(message: _Message) -> Data:
    """Returns the new bytes."""
    return Data(message.inline, message.pieces)


def part_of(message: _Message) -> Part:
    """Returns the new part of an upload."""
    return Part(message.part, message.attributes, message.etag)


def moved_source(message: _Message) -> Source:
    """Returns the source of a link or a rename."""
    return Source(message.volume, message.source, None, message.inode, message.source_parent, "")


def copied_source(message: _Message, target: Target) -> Source:
    """Returns the source of a copy, which may be in another volume."""
    volume = message.source_volume or message.volume
    return Source(volume, message.source, target.version, 0, 0, message.source_etag)


# ---------------------------------------------------------------------------- the POSIX kinds


def read_create(message: _Message, target: Target, context: Context) -> ops.Create:
    """Builds the operation of a CREATE message."""
    attributes, etag = message.attributes, message.etag
    return ops.Create(target, context, attributes, etag, message.special, message.device)


def read_mkdir(message: _Message, target: Target, context: Context) -> ops.Mkdir:
    """Builds the operation of a MKDIR message."""
    return ops.Mkdir(target, context, message.attributes)


def read_symlink(message: _Message, target: Target, context: Context) -> ops.Symlink:
    """Builds the operation of a SYMLINK message."""
    limit = message.link_limit if message.HasField("link_limit") else None
    return ops.Symlink(target, context, message.source, message.attributes, message.etag, limit)


def read_link(message: _Message, target: Target, context: Context) -> ops.Link:
    """Builds the operation of a LINK message."""
    return ops.Link(target, context, moved_source(message))


def read_rename(message: _Message, target: Target, context: Context) -> ops.Rename:
    """Builds the operation of a RENAME message."""
    return ops.Rename(target, context, moved_source(message))


def read_delete(message: _Message, target: Target, context: Context) -> ops.Delete:
    """Builds the operation of a DELETE message."""
    return ops.Delete(
        target,
        context,
        message.recursive,
        message.if_size if message.HasField("if_size") else None,
        message.if_mtime_s if message.HasField("if_mtime_s") else None,
        message.if_ctime_ns,
        message.if_noncurrent,
    )


def read_set_attributes(message: _Message, target: Target, context: Context) -> ops.SetAttributes:
    """Builds the operation of a SET_ATTRIBUTES message."""
    return ops.SetAttributes(target, context, message.attributes, message.ctime_ns)


def read_update(message: _Message, target: Target, context: Context) -> ops.Update:
    """Builds the operation of an UPDATE message."""
    return ops.Update(
        target,
        context,
        data_of(message),
        message.offset,
        message.ranges,
        message.kept_bytes if message.HasField("kept_bytes") else None,
        message.new_size if message.HasField("new_size") else None,
        message.size_min,
        message.attributes,
        message.ctime_ns,
        message.layout_digest,
    )
