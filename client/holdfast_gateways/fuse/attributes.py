"""The operations on attributes, and how long the kernel may cache them."""

from __future__ import annotations

import contextlib
import errno
import os
from typing import Any

from holdfast import FileRef
from holdfast.errors import QuotaExceeded, StorageFull
from holdfast_gateways.fuse.change_feed import LAG_S_MAX
from holdfast_gateways.fuse.files import Files
from holdfast_gateways.fuse.mount_points import FLUSH_XATTR
from holdfast_gateways.fuse.mounted import MountedVolume
from holdfast_gateways.fuse.protocol import NAME_BYTES_MAX, EntryReply, failure, text_of
from holdfast_gateways.fuse.tree import Node
from holdfast_native import FuseRequest

_ATTRIBUTES_S = 1.0
"""How long the kernel keeps the attributes of directories and open files. Every path walk needs
those of its directories, so the kernel uses nothing for longer without asking, and asking makes
the mount read the change log unless it has a lease."""
LASTING_S = 3600.0
"""How long the kernel keeps what is expired explicitly, or cannot change."""
_XATTR_PREFIXES = (b"user.", b"trusted.")
_FLUSH_XATTR = FLUSH_XATTR.encode()
_BLOCK_BYTES = 4096
_UNLIMITED_BYTES, _UNLIMITED_FILES = 1 << 50, 1 << 32


class Attributes:
    """Answers from the cache unless the change log has cast doubt on it."""

    OPERATIONS = "getattr setattr readlink statfs getxattr listxattr setxattr removexattr"

    def __init__(self, mount: MountedVolume, files: Files) -> None:
        self._mount = mount
        self._files = files
        self._is_snapshot = mount.volume.is_snapshot

    def reply(self, node: Node, *, is_name_current: bool = True) -> EntryReply:
        """Returns the node's attributes for the kernel."""
        mount, file = self._mount, self._files.find(node)
        entry = file.attributes() if file else node.entry
        stat = (
            node.number,
            entry.mode,
            entry.links,
            mount.users(entry.uid),
            mount.groups(entry.gid),
            entry.device,
            entry.size,
            -(-(entry.size - entry.hole_bytes) // 512),
            entry.atime_ns,
            entry.mtime_ns,
            entry.ctime_ns,
        )
        name_s = LASTING_S if mount.feed.is_readable else _ATTRIBUTES_S
        return stat, self._valid_s(node), name_s if is_name_current else 0.0

    def _valid_s(self, node: Node) -> float:
        feed = self._mount.feed
        if not node.is_fresh:
            return 0.0
        if self._is_snapshot:
            return LASTING_S
        if not self._is_followed(node):
            return _ATTRIBUTES_S
        if (lag_s := feed.lag_s()) or node.handles or node.entry.is_dir:
            return max(0.0, _ATTRIBUTES_S - max(0.0, lag_s - LAG_S_MAX))
        node.is_lasting = True
        return LASTING_S

    def _is_followed(self, node: Node) -> bool:
        """A hard link may be changed through a name outside the mount, which recalls no lease."""
        entry, mount = node.entry, self._mount
        is_linked = entry.links > 1 and bool(mount.tree.prefix) and not entry.is_dir
        return mount.feed.is_readable and not is_linked

    def getattr(self, request: FuseRequest, node: Node) -> EntryReply:
        """Returns attributes."""
        self._refresh(request, node)
        return self.reply(node)

    def _refresh(self, request: FuseRequest, node: Node) -> None:
        mount, walker = self._mount, _walker(request, node)
        if walker and not node.entry.is_dir and mount.retries.pinning(walker, node):
            return
        mount.feed.catch_up(LAG_S_MAX)
        mount.resolver.check_walk(node, walker)
        if node.is_deleted or (node.is_fresh and self._is_followed(node)):
            return
        if (file := self._files.find(node)) is not None:
            size = node.entry.size
            file.refresh()
            if node.entry.size != size:  # Or else a reader could pass the old end in an old page.
                mount.kernel.drop_pages(node)
        else:
            since = mount.tree.tick()
            mount.tree.record(node, mount.resolver.call(node, mount.posix.stat, walker), since)

    def setattr(
        self,
        request: FuseRequest,
        node: Node,
        handle: int | None,
        mode: int | None,
        uid: int | None,
        gid: int | None,
        size: int | None,
        atime_ns: int | None,
        mtime_ns: int | None,
    ) -> EntryReply:
        """The changes to a file that is being written wait for its next commit."""
        given = {
            "mode": None if mode is None else mode & 0o7777,
            "uid": None if uid is None else self._mount.users(uid),
            "gid": None if gid is None else self._mount.groups(gid),
            "atime_ns": atime_ns,
            "mtime_ns": mtime_ns,
        }
        attributes = {name: value for name, value in given.items() if value is not None}
        file = self._files.find(node)
        if size is not None and handle is None:
            self._truncate_by_name(request, node, size, attributes)
        elif file and (size is not None or file.is_new or file.dirty_since_s or node.is_deleted):
            if size is not None:
                self._files.truncate(file, size)
            file.set_attributes(attributes)
            if self._files.find(node) is not file:  # its last handle has just been released
                file.commit()
        else:
            self._store(request, node, **attributes)
        return self.reply(node)

    def _truncate_by_name(
        self, request: FuseRequest, node: Node, size: int, attributes: dict[str, Any]
    ) -> None:
        handle, _ = self._files.open(request, node, os.O_WRONLY)
        try:
            file = self._files.find(node)
            assert file is not None
            self._files.truncate(file, size)
            file.set_attributes(attributes)
            self._files.commit(handle)
        finally:
            self._files.release(handle)

    def _store(self, request: FuseRequest, node: Node, **attributes: Any) -> None:
        mount, file = self._mount, self._files.find(node)

        def store(target: FileRef) -> None:
            since = mount.tree.tick()
            entry = mount.posix.set_attributes(target, **attributes)
            mount.tree.record(node, entry, since, is_written=True)

        if file is None:
            mount.resolver.call(node, store, _walker(request, node))
        else:
            file.commit()  # or else it would overwrite these with earlier attributes
            mount.resolver.call_on_open(node, store)
            node.is_fresh &= node.entry.etag == node.etag

    def readlink(self, request: FuseRequest, node: Node) -> bytes:
        """Checks that the link still has its name, so that an open follows the present one."""
        mount, entry = self._mount, node.entry
        retry = mount.retries.pinning(request, node)
        if retry is not None and (pinned := retry.pinned) is not None:
            entry = pinned.info
        elif not node.is_deleted:
            entry = mount.resolver.call(node, mount.posix.stat, request)
        return entry.checked_target(mount.tree.prefix).encode()

    def statfs(self, _: FuseRequest, __: Node) -> tuple[int, int, int, int, int, int]:
        """The size of the file system is the volume's quota."""
        with contextlib.suppress(QuotaExceeded, StorageFull):
            self._mount.posix.flush()
        info = self._mount.headroom.read()
        nbytes, files = info.quota_bytes or _UNLIMITED_BYTES, info.quota_files or _UNLIMITED_FILES
        free_bytes = nbytes - info.used_bytes if info.free_bytes is None else info.free_bytes
        free_files = files - info.files if info.free_files is None else info.free_files
        free_blocks, free_files = max(0, free_bytes) // _BLOCK_BYTES, max(0, free_files)
        return _BLOCK_BYTES, nbytes // _BLOCK_BYTES, free_blocks, files, free_files, NAME_BYTES_MAX

    # ------------------------------------------------------------------------ extended attributes

    def getxattr(self, request: FuseRequest, node: Node, name: bytes, size: int) -> bytes | int:
        """Returns a value, or its length if `size` is 0."""
        if name == _FLUSH_XATTR:
            self._mount.posix.flush()
            self._mount.losses.report()
        text = _xattr_name(name)
        self._refresh(request, node)
        if (value := node.entry.xattrs.get(text)) is None:
            raise failure(errno.ENODATA)
        return _fitted(value, size)

    def listxattr(self, request: FuseRequest, node: Node, size: int) -> bytes | int:
        """Returns the names, or their length if `size` is 0."""
        self._refresh(request, node)
        shown = _XATTR_PREFIXES[:1] if request.uid else _XATTR_PREFIXES
        names = sorted(name.encode() for name in node.entry.xattrs)
        return _fitted(b"".join(name + b"\0" for name in names if name.startswith(shown)), size)

    def setxattr(
        self, request: FuseRequest, node: Node, name: bytes, value: bytes, flags: int
    ) -> None:
        """Sets a value."""
        exist = {os.XATTR_CREATE: False, os.XATTR_REPLACE: True}.get(flags)
        self._store(request, node, xattrs={_xattr_name(name): value}, xattrs_exist=exist)

    def removexattr(self, request: FuseRequest, node: Node, name: bytes) -> None:
        """Removes a value."""
        self._store(request, node, xattrs={_xattr_name(name): None}, xattrs_exist=True)


def _walker(request: FuseRequest, node: Node) -> FuseRequest | None:
    """A request for an open inode may come from a descriptor, and could not be repeated."""
    return None if node.handles else request


def _xattr_name(name: bytes) -> str:
    if not name.startswith(_XATTR_PREFIXES):
        raise failure(errno.EOPNOTSUPP)
    return text_of(name)


def _fitted(value: bytes, size: int) -> bytes | int:
    if size and len(value) > size:
        raise failure(errno.ERANGE)
    return value if size else len(value)
