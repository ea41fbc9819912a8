"""The operations on files and topics, one type for each kind. The handlers declare how they
are read from the wire.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from holdfast_proto import namespace_pb2 as ns

# ---------------------------------------------------------------------------- shared parts


@dataclass(slots=True)
class Target:
    """An operation's path and preconditions. `inode` and `parent` are not checked if 0."""

    volume: int
    path: str
    """A file's path or a topic's name. The permission check may add a directory's final "/"."""
    as_object: bool
    """Whether `path` is an object key: then "a" never matches "a/", and "a/" can have content."""
    version: int | None
    inode: int
    """A guard: the inode number that `path` must have."""
    parent: int
    """A guard: the inode number that the parent directory of `path` must have."""
    by_number: bool
    """Whether the file is found by `inode` alone."""
    if_absent: bool
    if_match: str


@dataclass(slots=True)
class Source:
    """What is copied, linked or renamed. The fields are as in `Target`."""

    volume: int
    path: str
    version: int | None
    inode: int
    parent: int
    etag: str
    """The ETag that the source of a copy must have, unless this is empty."""


@dataclass(slots=True)
class Context:
    """The fields that apply to every kind of operation."""

    session: bytes
    """If set, the operation fails once this lock session has ended."""
    origin: int
    """An opaque id of the writer, which is copied into the change log."""
    hops: int
    """The number of function calls that led to this change. It is copied into the change log."""
    other_volume: int
    """The id of a second volume that is involved, such as a copy's source, or 0. The operation
    fails unless this site is its home."""
    lease: int
    """The id of the caller's lease on a subtree, or 0."""


@dataclass(slots=True)
class Data:
    """New bytes: in the operation itself, or in slices that the caller has written."""

    inline: bytes
    pieces: Sequence[ns.SlicePiece]


@dataclass(slots=True)
class Operation:
    """The base of all operations."""

    target: Target
    context: Context


@dataclass(slots=True)
class FromSource(Operation):
    """The base of the operations that have a source."""

    source: Source


# ---------------------------------------------------------------------------- leases


@dataclass(slots=True)
class Allocate(Operation):
    """Leases slices for a put, and checks in advance that a put of `size` bytes is allowed."""

    shapes: Sequence[ns.SliceShape]
    size: int
    takes_spaces: bool


@dataclass(slots=True)
class Renew(Operation):
    """Renews the slice leases for another grace period."""

    slices: Sequence[bytes]


@dataclass(slots=True)
class AcquireLease(Operation):
    """Acquires the subtree lease `context.lease` on the target's path."""

    is_delegation: bool
    is_upgrade: bool
    own_session: bytes


@dataclass(slots=True)
class ExtendLease(Operation):
    """Extends the delegation `context.lease`, even while it is being recalled."""


@dataclass(slots=True)
class ResumeLease(Operation):
    """Reinstates the delegation `context.lease` after it has lapsed."""


@dataclass(slots=True)
class ReleaseLease(Operation):
    """Releases the subtree lease `context.lease`."""


# ---------------------------------------------------------------------------- names


@dataclass(slots=True)
class Put(Operation):
    """Creates or replaces a whole file. With an empty `etag`, the cluster chooses one."""

    data: Data
    attributes: ns.AttributeUpdate | None
    etag: str


@dataclass(slots=True)
class Create(Operation):
    """Creates an empty or special file."""

    attributes: ns.AttributeUpdate
    etag: str
    special: int
    device: int


@dataclass(slots=True)
class Mkdir(Operation):
    """Creates a directory."""

    attributes: ns.AttributeUpdate


@dataclass(slots=True)
class Symlink(Operation):
    """Creates a symbolic link."""

    link_target: str
    attributes: ns.AttributeUpdate
    etag: str
    limit: ns.LinkLimit | None


@dataclass(slots=True)
class Link(FromSource):
    """Creates a hard link."""


@dataclass(slots=True)
class Rename(FromSource):
    """Moves a file or a tree."""


@dataclass(slots=True)
class Copy(FromSource):
    """Copies a file."""

    attributes: ns.AttributeUpdate
    etag: str


@dataclass(slots=True)
class Delete(Operation):
    """Deletes a file, a tree or a version. The `if_*` conditions apply only to objects."""

    recursive: bool
    if_size: int | None
    if_mtime_s: int | None
    if_ctime_ns: int
    if_noncurrent: bool


@dataclass(slots=True)
class Undelete(Operation):
    """Removes the delete marker that has the target's version."""


# ---------------------------------------------------------------------------- changes in place


@dataclass(slots=True)
class Write(Operation):
    """Overwrites a range."""

    data: Data
    offset: int


@dataclass(slots=True)
class Append(Operation):
    """Writes at the end."""

    data: Data


@dataclass(slots=True)
class Truncate(Operation):
    """Sets the size."""

    size: int


@dataclass(slots=True)
class Update(Operation):
    """Truncates to `kept_bytes`, writes inline data or ranges, and sets size and attributes."""

    data: Data
    inline_offset: int
    ranges: Sequence[ns.WrittenRange]
    kept_bytes: int | None
    new_size: int | None
    size_min: int
    attributes: ns.AttributeUpdate
    ctime_ns: int
    """When a mount accepted the change, or 0."""
    layout_digest: bytes
    """If it matches the layout of `ranges`, the file need not match `target.if_match`."""


@dataclass(slots=True)
class Compact(Operation):
    """Replaces a range by a contiguous copy of it."""

    pieces: Sequence[ns.SlicePiece]
    offset: int
    layout_digest: bytes


@dataclass(slots=True)
class SetAttributes(Operation):
    """Changes attributes, and not the content."""

    attributes: ns.AttributeUpdate
    ctime_ns: int
    """When a mount accepted the change, or 0."""


# ---------------------------------------------------------------------------- multipart uploads


@dataclass(slots=True)
class Part:
    """A new part of an upload."""

    number: int
    attributes: ns.AttributeUpdate
    etag: str


@dataclass(slots=True)
class CreateUpload(Operation):
    """Starts an upload."""

    attributes: ns.AttributeUpdate


@dataclass(slots=True)
class PutPart(Operation):
    """Stores a part."""

    upload: str
    part: Part
    pieces: Sequence[ns.SlicePiece]


@dataclass(slots=True)
class CopyPart(FromSource):
    """Stores a range of the source as a part."""

    upload: str
    part: Part
    offset: int
    size: int


@dataclass(slots=True)
class CompleteUpload(Operation):
    """Joins parts to a file."""

    upload: str
    parts: Sequence[ns.PartReference]
    attributes: ns.AttributeUpdate
    etag: str


@dataclass(slots=True)
class AbortUpload(Operation):
    """Drops an upload."""

    upload: str


# ---------------------------------------------------------------------------- locks


@dataclass(slots=True)
class OpenSession(Operation):
    """Starts a lock session."""

    lease_ms: int


@dataclass(slots=True)
class RenewSession(Operation):
    """Renews the lock session `context.session`, or ends it if `lease_ms` is 0."""

    lease_ms: int


@dataclass(slots=True)
class Lock(Operation):
    """Takes, tests or releases a lock of the context's session."""

    lock: ns.FileLock


# ---------------------------------------------------------------------------- topics


@dataclass(slots=True)
class OnTopic(Operation):
    """The base of the operations on one topic."""

    topic_id: int
    """The id that the topic must have, or 0."""


@dataclass(slots=True)
class AllocateRecords(OnTopic):
    """Leases slices for `size` bytes of records."""

    shapes: Sequence[ns.SliceShape]
    size: int
    takes_spaces: bool


@dataclass(slots=True)
class AppendRecords(OnTopic):
    """Appends record batches."""

    data: Data
    summaries: bytes
    """A packed `SUMMARY` for each batch."""
    contents: bytes
    """A packed `CONTENTS` for each batch. A client of an earlier release sends none."""
    pipelined: Sequence[int]
    """The indexes of the batches that were sent before the producer's previous batch was known to
    have succeeded. Such a batch is refused if the cluster no longer has that producer's state."""


@dataclass(slots=True)
class CommitOffset(OnTopic):
    """Stores a group's position in a partition."""

    group: str
    partition: int
    offset: int
    metadata: str


@dataclass(slots=True)
class NewProducer(Operation):
    """Asks for a producer id."""


@dataclass(slots=True)
class StoreMembership(Operation):
    """Stores the members of a group, or deletes them if `members` is empty."""

    group: str
    members: bytes
