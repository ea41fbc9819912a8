"""The values that calls on volumes return."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal

from holdfast._volumes.reencoding import Reencoding, reencoding_of
from holdfast_kvstore.objects.export_marks import UNFINISHED_IMPORT
from holdfast_proto import namespace_pb2 as ns

POLL_S = 0.1
"""The polling interval for metadata nodes that do not support long polls."""
FOLLOW_S = 3600
"""The longest wait for one page of a change log."""
EntryKind = Literal["file", "directory", "symlink"]
_KINDS: dict[int, EntryKind] = {
    ns.INODE_KIND_FILE: "file",
    ns.INODE_KIND_DIRECTORY: "directory",
    ns.INODE_KIND_SYMLINK: "symlink",
}


@dataclass(frozen=True, slots=True)
class Entry:
    """A file, directory or symbolic link. Times are nanoseconds since the Unix epoch."""

    path: str
    """The path from the volume's root. That of a directory other than the root ends with "/"."""
    kind: EntryKind
    size: int
    """The size in bytes. It is 0 for a directory, unless S3 has put content into its key."""
    etag: str
    """Changes whenever the content does. A directory has none."""
    mode: int
    uid: int
    gid: int
    mtime_ns: int
    ctime_ns: int
    atime_ns: int
    """The access time. Reads do not update it: it changes only when it is set."""
    links: int
    """The number of hard links."""
    inode: int
    """The inode number, which is unique within the volume and shared by hard links."""
    target: str
    """What a symbolic link points to."""
    metadata: Mapping[str, str] = field(hash=False)

    @property
    def is_dir(self) -> bool:
        """Whether it is a directory."""
        return self.kind == "directory"

    @property
    def is_file(self) -> bool:
        """Whether it is a regular file."""
        return self.kind == "file"

    @property
    def mtime(self) -> float:
        """The time of the last modification, in seconds since the Unix epoch."""
        return self.mtime_ns / 1e9


def entry_of(named: ns.NamedInode) -> Entry:
    """Converts a `NamedInode` of a response to an `Entry`."""
    inode = named.inode
    kind, metadata = _KINDS[inode.kind], inode.metadata
    return Entry(
        named.path,
        kind,
        inode.content_bytes if kind == "directory" else inode.size,
        inode.etag,
        inode.mode,
        inode.uid,
        inode.gid,
        inode.mtime_ns,
        inode.ctime_ns,
        inode.atime_ns,
        inode.links,
        named.number,
        inode.target,
        dict(metadata) if metadata else {},
    )


@dataclass(frozen=True, slots=True)
class ListPage:
    """One page of a listing. It may be short or empty although more follow."""

    entries: list[Entry]
    next_token: str | None
    """The `token` for the next page, or None on the last page."""


@dataclass(frozen=True, slots=True)
class Change:
    """One entry of a volume's change log."""

    position: int
    """The position in the change log. Pass it as `after` to resume after this change."""
    kind: str
    """One of "put", "write", "attributes", "mkdir", "rename", "delete" and "rollback"."""
    path: str
    """The changed path. If it ends with "/", a rename or delete concerns the whole tree."""
    source: str
    """The old path of a rename, or the snapshot of a rollback."""
    etag: str
    size: int
    time_ms: int
    inode: int
    """The inode number of the file or directory that was changed."""
    origin: int = 0
    """The `Posix.origin` of the mount that made the change, or 0."""


@dataclass(frozen=True, slots=True)
class ChangePage:
    """Consecutive entries of a change log."""

    changes: list[Change]
    position: int
    """The position to pass as `after` to get the next page."""
    more: bool
    """Whether the log already has changes after `position`."""
    restored_position: int = 0
    """The position at which the log resumed after the latest restore from a backup, or 0. If it
    changes, writes after the reader's position may have been undone, even the reader's own."""


@dataclass(frozen=True, slots=True)
class Part:
    """One uploaded part of a multipart upload."""

    number: int
    size: int
    etag: str


@dataclass(frozen=True, slots=True)
class VolumeInfo:
    """The settings and usage of a volume or snapshot."""

    name: str
    """`volume`, or `volume@snapshot`."""
    redundancy: str
    created_at_ms: int
    origin: str
    """The volume or snapshot that this one was cloned from, or empty."""
    used_bytes: int
    """The total size of the files, whether or not their data is shared."""
    files: int
    """The number of files, links, and directories that were made with `mkdir`."""
    upload_bytes: int
    """The size of the parts of unfinished multipart uploads, which counts towards the quota."""
    quota_bytes: int
    """The limit on bytes, or 0 if there is none."""
    quota_files: int
    snapshots: int
    position: int
    """The change log position of the newest change that the volume or snapshot contains."""
    changes_kept: int
    """The retention limit of the change log."""
    is_deleting: bool
    """Whether the usage still includes part of a deleted tree. Only `Volume.info` reports it."""
    audit: str = "off"
    """The volume's audit level: "off", "writes" or "all"."""
    home: str = ""
    """The home site of a shared volume. Listings at other sites have no usage or redundancy."""
    free_bytes: int | None = None
    """The bytes left under the quota, or None. `Volume.info` also applies the tenant's quota."""
    free_files: int | None = None
    is_versioned: bool = False
    """Whether versioning was ever enabled, so that a change may keep what it replaces."""
    reencoding: Reencoding | None = None
    """The progress of a change to `redundancy`, or None. For a snapshot, ask its volume."""
    is_importing: bool = False
    """Whether the import of an export is unfinished. Only `Volume.info` reports it."""
    is_encrypted: bool = False
    """Whether the cluster encrypts its data at rest. Only `Volume.info` reports it."""
    hides_usage: bool = False
    """Whether the key covers only some paths. Usage, quotas and `snapshots` are then 0."""
    is_clone: bool = False
    """Whether it is a clone. Unlike `origin`, this is also told to a key for only the clone."""
    is_checkpoint: bool = False
    """Whether a key without `manage` took this snapshot. Such a key can use only those."""
    expires_at_ms: int = 0
    """When a clone expires, or 0. See `Volume.clone`."""
    expires_unmerged: bool = False
    """Whether the expiry also deletes unmerged work."""
    last_used_at_ms: int = 0
    """When a clone was last changed, mounted or merged. `Volume.update` does not report it."""
    has_unmerged_work: bool | None = None
    """Whether a clone may have changes that its origin lacks, apart from caches. It is None for
    other volumes, for a key for folders, and in the result of `Volume.update`."""


def info_of(record: ns.VolumeRecord) -> VolumeInfo:
    """Converts the record of a volume or snapshot to a `VolumeInfo`."""
    return VolumeInfo(
        f"{record.name}@{record.snapshot}" if record.snapshot else record.name,
        "" if record.is_away else record.redundancy,
        record.created_at_ms,
        record.origin,
        record.used_bytes,
        record.files,
        record.upload_bytes,
        record.quota_bytes,
        record.quota_files,
        record.snapshots,
        record.position,
        record.changes_kept,
        record.is_deleting,
        record.audit or "off",
        record.home,
        _free(record, "free_bytes", record.quota_bytes, record.used_bytes + record.upload_bytes),
        _free(record, "free_files", record.quota_files, record.files),
        bool(record.versioning),
        reencoding_of(record),
        UNFINISHED_IMPORT in record.settings.properties,
        is_encrypted=record.is_encrypted,
        hides_usage=record.hides_usage,
        is_clone=bool(record.origin_id),
        is_checkpoint=record.is_checkpoint,
        expires_at_ms=record.expiry.at_ms,
        expires_unmerged=record.expiry.includes_unmerged,
        last_used_at_ms=record.last_used_at_ms,
        has_unmerged_work=(
            record.has_unmerged_work if record.HasField("has_unmerged_work") else None
        ),
    )


def oldest_first(snapshots: list[ns.VolumeRecord]) -> list[ns.VolumeRecord]:
    """Sorts the snapshots of one volume by position, since ids and clocks differ between sites.

    Ties are broken by revision, or by time if a snapshot was taken before feature level 10.
    """
    by_time = {it.position for it in snapshots if not it.revision}
    return sorted(
        snapshots,
        key=lambda it: (
            it.position,
            it.created_at_ms if it.position in by_time else it.revision,
            it.id,
        ),
    )


def _free(
    record: ns.VolumeRecord, field: Literal["free_bytes", "free_files"], quota: int, used: int
) -> int | None:
    if record.HasField(field):
        return int(getattr(record, field))
    return max(0, quota - used) if quota else None


@dataclass(frozen=True, slots=True)
class CheckReport:
    """The outcome of `Volume.check`."""

    files: int
    checked_bytes: int
    problems: list[tuple[str, str]]
    """(path, what is wrong), for the first 1,000 problems."""
    problem_count: int

    @property
    def ok(self) -> bool:
        """Whether nothing is wrong."""
        return not self.problem_count


def permitted_prefixes(record: ns.VolumeRecord, action: str) -> tuple[str, ...]:
    """Returns the prefixes under which the key that got `record` permits an action."""
    for permitted in record.permitted:
        if action in permitted.actions:
            return tuple(permitted.prefixes)
    return ("",)
