"""Works out the result that the cluster will give a change, from the cache of a delegation.

A function here returns None for whatever is unusual, such as most errors. The change is then sent
at once, and the cluster decides.
"""

from __future__ import annotations

import stat
from collections.abc import Callable, Sequence

from holdfast._volumes.data.memory import Memory
from holdfast._volumes.posix.cache import Cache, Inode
from holdfast._volumes.posix.values import FileRef, FileStat, FileWrite, NameRef, StagedData
from holdfast.errors import NotEmpty
from holdfast_kvstore.objects.limits import LINKS_MAX
from holdfast_kvstore.objects.names import shortened
from holdfast_proto import namespace_pb2 as ns

_Kind = ns.WriteOperation
DEFERRED_BYTES_MAX = 4 << 20
"""Changes of a larger file are not deferred, because the cache would have to hold all of it."""
CREATING = (_Kind.CREATE, _Kind.MKDIR, _Kind.SYMLINK)
_FIELDS = ("mode", "uid", "gid", "mtime_ns", "atime_ns")
_SPECIAL_TYPES = (stat.S_IFIFO, stat.S_IFSOCK, stat.S_IFCHR, stat.S_IFBLK)


def predict(cache: Cache, operation: _Kind) -> FileStat | None:
    """Returns the result of an operation that has its `deferred` fields.

    Raises NotFound, NotEmpty and MissError.
    """
    update = operation.attributes
    if operation.by_number or operation.session or operation.source.endswith("/"):
        return _create(cache, operation) if operation.kind == _Kind.SYMLINK else None
    if update.xattrs or update.removed_xattrs or update.set_metadata or update.set_tags:
        return None
    return _PREDICTORS[operation.kind](cache, operation)


def _free_name(cache: Cache, operation: _Kind) -> bool:
    directory, path, name = cache.parent(NameRef(operation.path, operation.parent))
    if not operation.parent or not name or name.endswith("/"):
        return False
    return not (cache.child(directory, path, name) or cache.child(directory, path, name + "/"))


def _create(cache: Cache, operation: _Kind) -> FileStat | None:
    if not _free_name(cache, operation) or operation.special not in (0, *_SPECIAL_TYPES):
        return None
    deferred, path, target = operation.deferred, operation.path, operation.source
    etag, links, size = deferred.etag, 1, len(target.encode())
    if operation.kind == _Kind.MKDIR:
        mode, path, etag, links, size = stat.S_IFDIR | 0o755, path + "/", "", 2, 4096
    elif operation.kind == _Kind.CREATE:
        mode = (operation.special or stat.S_IFREG) | 0o644
    elif target and "\0" not in target:
        mode = stat.S_IFLNK | 0o777
    else:
        return None
    update, now_ns = operation.attributes, deferred.ctime_ns
    for field in ("atime_ns", "mtime_ns"):
        if not update.HasField(field):
            setattr(update, field, now_ns)
    if update.HasField("mode"):
        mode = stat.S_IFMT(mode) | update.mode
    times = update.atime_ns, update.mtime_ns, now_ns
    owner, device = (update.uid, update.gid), operation.device
    return FileStat(
        path, deferred.inode, mode, links, *owner, size, device, *times, etag, target, {}
    )


def _changed(inode: Inode, path: str, operation: _Kind) -> FileStat | None:
    """Returns the inode with the operation's attributes and time."""
    if not inode.is_trusted and not (inode.stat.target and inode.stat.links == 1):
        return None
    update, old = operation.attributes, inode.stat
    given = {field: getattr(update, field) for field in _FIELDS if update.HasField(field)}  # type: ignore[arg-type]
    if "mode" in given:
        given["mode"] |= stat.S_IFMT(old.mode)
    return old._replace(path=path, ctime_ns=operation.deferred.ctime_ns, **given)


def _set_attributes(cache: Cache, operation: _Kind) -> FileStat | None:
    return _changed(*cache.find(FileRef(operation.path, operation.inode)), operation)


def _update(cache: Cache, operation: _Kind) -> FileStat | None:
    """The caller adds the size."""
    if not operation.attributes.HasField("mtime_ns"):
        operation.attributes.mtime_ns = operation.deferred.ctime_ns
    entry = _set_attributes(cache, operation)
    return entry if entry and stat.S_ISREG(entry.mode) else None


def _link(cache: Cache, operation: _Kind) -> FileStat | None:
    inode, _ = cache.find(FileRef(operation.source, operation.inode))
    entry = _changed(inode, operation.path, operation)
    if entry is None or entry.is_dir or entry.target or entry.links >= LINKS_MAX:
        return None
    return entry._replace(links=entry.links + 1) if _free_name(cache, operation) else None


def _delete(cache: Cache, operation: _Kind) -> FileStat | None:
    inode, path = cache.find(NameRef(operation.path, operation.parent))
    entry = _changed(inode, path, operation)
    if entry is None or path != operation.path or operation.inode not in (0, entry.inode):
        return None
    if inode.count:
        raise NotEmpty(f"directory {shortened(path)} is not empty")
    return (
        entry._replace(links=2 if entry.is_dir else entry.links - 1) if operation.parent else None
    )


def _rename(cache: Cache, operation: _Kind) -> FileStat | None:
    inode, source = cache.find(NameRef(operation.source, operation.source_parent))
    directory, above, name = cache.parent(NameRef(operation.path, operation.parent))
    if not (operation.parent and operation.source_parent and name) or name.endswith("/"):
        return None
    file, subdirectory = (cache.child(directory, above, it) for it in (name, name + "/"))
    is_directory = inode.stat.is_dir
    replaced, other = (subdirectory, file) if is_directory else (file, subdirectory)
    path = above + name + "/" * is_directory
    if other or operation.inode not in (0, inode.stat.inode):
        return None
    if is_directory and path.startswith(source):
        return None
    if replaced is not None and (
        operation.if_absent or replaced is inode or replaced.count or replaced.stat.links > 2
    ):
        return None
    if replaced is not None and _changed(replaced, path, operation) is None:
        return None
    return _changed(inode, path, operation)


_PREDICTORS: dict[int, Callable[[Cache, _Kind], FileStat | None]] = {
    **dict.fromkeys(CREATING, _create),
    _Kind.SET_ATTRIBUTES: _set_attributes,
    _Kind.UPDATE: _update,
    _Kind.LINK: _link,
    _Kind.DELETE: _delete,
    _Kind.RENAME: _rename,
}


def is_deferrable(operation: _Kind, writes: Sequence[FileWrite]) -> bool:
    """Returns whether an update has nothing but bytes in memory."""
    has_only_bytes = not any(it.data is None or isinstance(it.data, StagedData) for it in writes)
    return has_only_bytes and not (operation.session or operation.by_number)


def updated(
    operation: _Kind, writes: Sequence[FileWrite], old: bytes
) -> tuple[bytes, list[FileWrite]] | None:
    """Returns the new content, and the writes with their offsets. `old` is already cut short.

    Returns None if the file gets a hole, or becomes too large.
    """
    content, placed = bytearray(old), []
    for offset, data, length, skipped in writes:
        with Memory(data) as memory:
            size = len(memory.view)
            start, end = (
                len(content) if offset is None else offset,
                size if length is None else skipped + length,
            )
            is_valid = 0 <= start <= len(content) and 0 <= skipped <= end <= size
            if not is_valid or start + end - skipped > DEFERRED_BYTES_MAX:
                return None
            part = bytes(memory.view[skipped:end])
        content[start : start + len(part)] = part
        placed.append(FileWrite(start, part))
    if max(operation.size_min, operation.new_size) > len(content):
        return None
    if operation.HasField("new_size"):
        del content[operation.new_size :]
    return bytes(content), placed
