"""The records of an export: states, and the entries of manifests."""

from __future__ import annotations

import base64
import hashlib
import json
import stat
from dataclasses import asdict, dataclass
from typing import Any

from holdfast.errors import Corrupt, Unsupported
from holdfast_proto import namespace_pb2 as ns

VERSION = 1
SPECIAL_TYPES = {
    "fifo": stat.S_IFIFO,
    "socket": stat.S_IFSOCK,
    "character_device": stat.S_IFCHR,
    "block_device": stat.S_IFBLK,
}
_TYPES = {
    ns.INODE_KIND_FILE: "file",
    ns.INODE_KIND_DIRECTORY: "directory",
    ns.INODE_KIND_SYMLINK: "symlink",
    **{bits: name for name, bits in SPECIAL_TYPES.items()},
}
_NUMBERS = ("mode", "uid", "gid", "mtime_ns", "atime_ns")

Entry = dict[str, Any]
"""One line of a manifest."""
Piece = dict[str, Any]
"""One range of a file, and where it is stored."""


@dataclass(frozen=True, slots=True)
class State:
    """One exported snapshot of a volume."""

    number: int
    """The sequence number of the state within its export, from 1."""
    volume: str
    volume_id: str
    """The volume's `global_id`, which distinguishes it from others of the same name."""
    snapshot: str
    snapshot_id: int
    position: int
    """A change log position at or after the snapshot, to detect changes lost in a restore."""
    time_ms: int
    """When the snapshot was taken."""
    files: int
    used_bytes: int
    settings: dict[str, Any]
    manifests: list[dict[str, Any]]
    """The manifests, oldest first. An entry overrides earlier ones with the same path."""
    last_full: int
    """The number of the latest state for which all files were read."""
    replaced_bytes: int
    """An estimate of the bytes that have become obsolete since the state `last_full`."""
    keep: int
    earlier: list[int]
    """The numbers of the other states that are kept, in ascending order."""

    def encode(self) -> bytes:
        values = {"version": VERSION, **asdict(self)}
        return json.dumps(values | {"sha256": _checksum(values)}, indent=1).encode() + b"\n"

    @property
    def checksum(self) -> str:
        """A checksum that identifies the state, and thereby all that it refers to."""
        return _checksum({"version": VERSION, **asdict(self)})


def decode_state(content: bytes, where: str) -> State:
    """Parses the file of a state. Raises Corrupt or Unsupported."""
    try:
        values = json.loads(content)
        if values["version"] > VERSION:
            raise Unsupported(
                f"{where} has format version {values['version']}, and this release reads only "
                f"version {VERSION}: upgrade Holdfast"
            )
        if values.pop("sha256") == _checksum(values):
            del values["version"]
            return State(**values)
    except (LookupError, TypeError, ValueError):
        pass
    raise Corrupt(f"{where} is damaged or was edited: it does not match its checksum")


def _checksum(values: dict[str, Any]) -> str:
    return sha256(json.dumps(values, sort_keys=True, separators=(",", ":")).encode())


def sha256(data: bytes) -> str:
    """Returns the checksum in hexadecimal."""
    return hashlib.sha256(data).hexdigest()


def entry_of(named: ns.NamedInode) -> Entry:
    """Returns the entry of an opened file, without its data."""
    inode = named.inode
    is_directory = inode.kind == ns.INODE_KIND_DIRECTORY
    entry = {
        "path": named.path,
        "type": _TYPES[inode.special or inode.kind],
        "size": inode.content_bytes if is_directory else inode.size,
        "inode": named.number,
        **{name: getattr(inode, name) for name in _NUMBERS},
    }
    for name in ("etag", "target", "device", "implicit"):
        if value := getattr(inode, name):
            entry[name] = value
    for name in ("metadata", "tags"):
        if value := getattr(inode, name):
            entry[name] = dict(value)
    if inode.xattrs:
        entry["xattrs"] = {name: base64.b64encode(it).decode() for name, it in inode.xattrs.items()}
    if inode.links > 1:
        entry["links"] = inode.links
    if inode.target and inode.HasField("link_limit"):
        limit = inode.link_limit
        entry["link_limit"] = {"readable": list(limit.readable), "writable": list(limit.writable)}
    return entry


def attributes_of(entry: Entry) -> dict[str, Any]:
    """Returns an entry's attributes as `Volume.put` takes them."""
    xattrs = {name: base64.b64decode(value) for name, value in entry.get("xattrs", {}).items()}
    return {name: entry.get(name) for name in (*_NUMBERS, "metadata", "tags")} | {"xattrs": xattrs}
