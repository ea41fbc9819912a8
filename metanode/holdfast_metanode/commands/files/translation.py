"""Translates `WriteOperation`, the form on the wire and in the log, into typed operations.

Members of earlier releases apply the same log. So each kind gets every field that takes effect on
it there, whether or not namespace.proto lists the field for that kind.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from holdfast_kvstore.errors import InvalidArgument
from holdfast_metanode.commands.files import operations as ops
from holdfast_metanode.commands.files.operations import Context, Data, Part, Source, Target
from holdfast_proto import namespace_pb2 as ns

_Message = ns.WriteOperation
_PUT = _Message.PUT


def translate(message: _Message) -> ops.Operation:
    """Returns the typed operation. Raises InvalidArgument for an unknown kind."""
    make = KINDS.get(message.kind)
    if make is None:
        raise unknown_kind(message)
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
    context = Context(message.session, message.origin, message.hops, message.source_volume)
    return make(message, target, context)


def small_puts(messages: Sequence[_Message], start: int) -> ops.SmallPuts | None:
    """Returns the small puts from `start` on, or None if that message is not one."""
    first = messages[start]
    if first.kind != _PUT:
        return None
    plain = _Message()
    plain.kind, plain.if_absent, plain.inline = _PUT, first.if_absent, first.inline
    plain.volume, plain.path = volume, path = first.volume, first.path
    if plain != first:
        return None
    return ops.SmallPuts(volume, path, _files(messages, start, plain), len(messages) - start)


def _files(
    messages: Sequence[_Message], start: int, plain: _Message
) -> Iterator[tuple[str, bytes]]:
    """One comparison of whole messages costs less than reading each of the other fields."""
    yield plain.path, plain.inline
    for index in range(start + 1, len(messages)):
        message = messages[index]
        plain.path, plain.inline = file = message.path, message.inline
        if plain != message:
            return
        yield file


def unknown_kind(message: _Message) -> InvalidArgument:
    """Returns the error for a kind that this release or the cluster's level does not have."""
    return InvalidArgument(f"file operation {message.kind} is not known")


def copy_paths_back(operation: ops.Operation, message: _Message) -> None:
    """Gives `message` the paths as the permission check has completed them."""
    message.path = operation.target.path
    if isinstance(operation, ops.FromSource):
        message.source = operation.source.path


def _data(message: _Message) -> Data:
    return Data(message.inline, message.pieces)


def _part(message: _Message) -> Part:
    return Part(message.part, message.attributes, message.etag)


def _moved_source(message: _Message) -> Source:
    return Source(message.volume, message.source, None, message.inode, message.source_parent, "")


def _copied_source(message: _Message, target: Target) -> Source:
    volume = message.source_volume or message.volume
    return Source(volume, message.source, target.version, 0, 0, message.source_etag)


def _put(message: _Message, target: Target, context: Context) -> ops.Put:
    attributes = message.attributes if message.HasField("attributes") else None
    return ops.Put(target, context, Data(message.inline, message.pieces), attributes, message.etag)


def _delete(message: _Message, target: Target, context: Context) -> ops.Delete:
    return ops.Delete(
        target,
        context,
        message.recursive,
        message.if_size if message.HasField("if_size") else None,
        message.if_mtime_s if message.HasField("if_mtime_s") else None,
        message.if_ctime_ns,
        message.if_noncurrent,
    )


def _update(message: _Message, target: Target, context: Context) -> ops.Update:
    return ops.Update(
        target,
        context,
        _data(message),
        message.offset,
        message.ranges,
        message.kept_bytes if message.HasField("kept_bytes") else None,
        message.new_size if message.HasField("new_size") else None,
        message.size_min,
        message.attributes,
    )


# The arguments are the message, its target and its context.
KINDS: dict[int, Callable[[_Message, Target, Context], ops.Operation]] = {
    _Message.ALLOCATE: lambda m, t, c: ops.Allocate(t, c, m.shapes, m.size),
    _Message.RENEW: lambda m, t, c: ops.Renew(t, c, m.slices),
    _Message.PUT: _put,
    _Message.CREATE: lambda m, t, c: ops.Create(t, c, m.attributes, m.etag, m.special, m.device),
    _Message.MKDIR: lambda m, t, c: ops.Mkdir(t, c, m.attributes),
    _Message.SYMLINK: lambda m, t, c: ops.Symlink(t, c, m.source, m.attributes, m.etag),
    _Message.LINK: lambda m, t, c: ops.Link(t, c, _moved_source(m)),
    _Message.RENAME: lambda m, t, c: ops.Rename(t, c, _moved_source(m)),
    _Message.COPY: lambda m, t, c: ops.Copy(t, c, _copied_source(m, t), m.attributes, m.etag),
    _Message.DELETE: _delete,
    _Message.UNDELETE: lambda _, t, c: ops.Undelete(t, c),
    _Message.WRITE: lambda m, t, c: ops.Write(t, c, _data(m), m.offset),
    _Message.APPEND: lambda m, t, c: ops.Append(t, c, _data(m)),
    _Message.TRUNCATE: lambda m, t, c: ops.Truncate(t, c, m.size),
    _Message.UPDATE: _update,
    _Message.COMPACT: lambda m, t, c: ops.Compact(t, c, m.pieces, m.offset, m.layout_digest),
    _Message.SET_ATTRIBUTES: lambda m, t, c: ops.SetAttributes(t, c, m.attributes),
    _Message.CREATE_UPLOAD: lambda m, t, c: ops.CreateUpload(t, c, m.attributes),
    _Message.PUT_PART: lambda m, t, c: ops.PutPart(t, c, m.upload, _part(m), m.pieces),
    _Message.COPY_PART: lambda m, t, c: ops.CopyPart(
        t, c, _copied_source(m, t), m.upload, _part(m), m.offset, m.size
    ),
    _Message.COMPLETE_UPLOAD: lambda m, t, c: ops.CompleteUpload(
        t, c, m.upload, m.parts, m.attributes, m.etag
    ),
    _Message.ABORT_UPLOAD: lambda m, t, c: ops.AbortUpload(t, c, m.upload),
    _Message.OPEN_SESSION: lambda m, t, c: ops.OpenSession(t, c, m.lease_ms),
    _Message.RENEW_SESSION: lambda m, t, c: ops.RenewSession(t, c, m.lease_ms),
    _Message.LOCK: lambda m, t, c: ops.Lock(t, c, m.lock),
    _Message.ALLOCATE_RECORDS: lambda m, t, c: ops.AllocateRecords(t, c, m.topic, m.shapes, m.size),
    _Message.APPEND_RECORDS: lambda m, t, c: ops.AppendRecords(t, c, m.topic, _data(m), m.batches),
    _Message.COMMIT_OFFSET: lambda m, t, c: ops.CommitOffset(
        t, c, m.topic, m.group, m.partition, m.offset, m.offset_metadata
    ),
    _Message.NEW_PRODUCER: lambda _, t, c: ops.NewProducer(t, c),
    _Message.STORE_MEMBERSHIP: lambda m, t, c: ops.StoreMembership(t, c, m.group, m.inline),
}
