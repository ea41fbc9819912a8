"""The operations on attributes, and how long the kernel may cache them."""

from __future__ import annotations

import contextlib
import errno
import os
from math import inf
from time import monotonic
from typing import Any

from holdfast import EntryRef
from holdfast.errors import QuotaExceeded, StorageFull
from holdfast_gateways.fuse.files import Files
from holdfast_gateways.fuse.kernel_cache import ATTRIBUTES_S, LASTING_S
from holdfast_gateways.fuse.mounted import AGE_S_MAX, MountedVolume
from holdfast_gateways.fuse.protocol import (
    NAME_BYTES_MAX,
    ROOT,
    EntryReply,
    Stat,
    failure,
    text_of,
    without_set_ids,
)
from holdfast_gateways.fuse.tree import Node
from holdfast_gateways.runtime.mounts import FLUSH_XATTR, capacity
from holdfast_native import FuseRequest

_XATTR_PREFIXES = (b"user.", b"trusted.")
_FLUSH_XATTR = FLUSH_XATTR.encode()
_BLOCK_BYTES = 4096
_SIZE = 6


class Attributes:
    """The attribute operations. Results are current under a subtree lease, and otherwise up to 1.5
    s old."""

    OPERATIONS = "getattr setattr readlink statfs getxattr listxattr setxattr removexattr"

    def __init__(self, mount: MountedVolume, files: Files) -> None:
        self._mount = mount
        self._files = files
        self._is_snapshot = mount.volume.is_snapshot

    def reply(self, node: Node, name_s: float = 0.0) -> EntryReply:
        """Returns the node's attributes. The kernel may cache the node's name for `name_s`."""
        return self._cacheable(node, self._stat(node), name_s)

    def _cacheable(self, node: Node, stat: Stat, name_s: float = 0.0) -> EntryReply:
        node.kernel_size = stat[_SIZE]
        if name_s == LASTING_S and node.entry.is_dir and not self._is_snapshot:
            name_s = self._mount.kernel.limit_directory_name(name_s)
        return stat, self._valid_s(node), name_s

    def reply_to_read(self, node: Node, name_s: float) -> EntryReply:
        """Returns the node's attributes for a lookup or a listing, and drops outdated pages first.

        Left to itself, the kernel would apply a new size before it drops its cached pages, so a
        reader could read an old page beyond the file's old end. The explicit drop prevents that,
        and also makes the kernel ignore the attributes in this reply.
        """
        stat = self._stat(node)  # First, so that it is not newer than what the check has seen.
        if (file := self._files.find(node)) and self._files.grow_in_kernel(file, stat[_SIZE]):
            return stat, 0.0, name_s
        if not node.has_outdated_pages:
            return self._cacheable(node, stat, name_s)
        self._mount.kernel.drop_outdated_pages(node)
        return stat, 0.0, name_s

    def _stat(self, node: Node) -> Stat:
        mount, file = self._mount, self._files.find(node)
        entry = file.attributes() if file else node.entry
        mode, uid, gid = mount.ownership.shown(entry, is_root=node.number == ROOT)
        return (
            node.number,
            mode,
            entry.links,
            uid,
            gid,
            entry.device,
            entry.size,
            -(-(entry.size - entry.hole_bytes) // 512),
            entry.atime_ns,
            entry.mtime_ns,
            entry.ctime_ns,
        )

    def _valid_s(self, node: Node) -> float:
        if self._is_snapshot:
            # Every path walk needs the attributes of a directory, and so has the key checked.
            return ATTRIBUTES_S if node.entry.is_dir else LASTING_S
        if not self._mount.is_exact(node):
            left_s = ATTRIBUTES_S + AGE_S_MAX - self._mount.age_s(node)
            valid_s = max(0.0, min(ATTRIBUTES_S, left_s))
        elif node.handles or node.entry.is_dir:
            valid_s = ATTRIBUTES_S
        else:
            node.is_lasting, valid_s = True, LASTING_S
        return self._mount.kernel.limit_walks(node, valid_s) if node.entry.is_dir else valid_s

    def getattr(self, request: FuseRequest, node: Node) -> EntryReply:
        """Returns a node's attributes. For a directory, it first expires outdated names, because
        the kernel sends this request before it resolves a name in that directory."""
        node.asked_at_s = inf
        try:
            return self._getattr(request, node)
        finally:
            node.asked_at_s = monotonic()

    def _getattr(self, request: FuseRequest, node: Node) -> EntryReply:
        if node.entry.is_dir:
            self._mount.kernel.check_names(node, request.pid)
        if self._is_snapshot:
            self._mount.key.verify()
        else:
            self._refresh(node, is_replying=True)
        stat, file = self._stat(node), self._files.find(node)
        if not (file and self._files.grow_in_kernel(file, stat[_SIZE])):
            if not node.has_outdated_pages:
                return self._cacheable(node, stat)
            self._mount.kernel.drop_pages_for_reply(node, stat[_SIZE], request.pid)
        return stat, 0.0, 0.0

    def _refresh(self, node: Node, *, is_replying: bool = False) -> None:
        """Fetches a node's attributes again, unless they are recent or the node is deleted."""
        mount = self._mount
        if mount.is_recent(node):
            return
        since_s = monotonic()
        if (file := self._files.find(node)) is not None:
            file.refresh(is_replying=is_replying)
            return
        try:
            mount.tree.record(node, mount.calls.on(mount.posix.stat, node), since_s)
        except OSError:
            # With a name cache, the kernel may have reached this node by an outdated name. The
            # error makes it look the name up again.
            if mount.name_cache_s:
                raise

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
        clears_set_ids: bool,
    ) -> EntryReply:
        """Changes attributes. If the file is being written, its next commit stores the change."""
        file, ids = self._files.find(node), self._mount.ownership.changed(mode, uid, gid)
        if clears_set_ids and mode is None:
            old = (file.attributes() if file else node.entry).mode
            mode = None if without_set_ids(old) == old else without_set_ids(old)
        given = {
            "mode": None if mode is None else mode & 0o7777,
            **ids,
            "atime_ns": atime_ns,
            "mtime_ns": mtime_ns,
        }
        attributes = {name: value for name, value in given.items() if value is not None}
        # The kernel sends the truncation of an open with O_TRUNC without the new handle. It is
        # committed with the writes that follow, so that nobody sees the file empty.
        is_of_open = size == 0 and file is not None and file.opener == request.pid
        if size is not None and handle is None and not is_of_open:
            self._truncate_by_name(request, node, size, attributes)
        elif file and (size is not None or file.is_new or file.dirty_since_s or node.is_deleted):
            if size is not None:
                self._files.truncate(file, size)
            file.set_attributes(attributes)
            # The file's last handle was just released, so no later commit will store the change.
            if self._files.find(node) is not file:
                file.commit()
        else:
            self._store(node, **attributes)
        return self.reply(node)

    def _truncate_by_name(
        self, request: FuseRequest, node: Node, size: int, attributes: dict[str, Any]
    ) -> None:
        handle, _ = self._files.open_handle(request, node, os.O_WRONLY)
        try:
            file = self._files.find(node)
            assert file is not None
            self._files.truncate(file, size)
            file.set_attributes(attributes)
            self._files.commit(handle)
        finally:
            self._files.release(handle)

    def _store(self, node: Node, **attributes: Any) -> None:
        mount, file = self._mount, self._files.find(node)

        def store(target: EntryRef) -> None:
            since_s = monotonic()
            entry = mount.posix.set_attributes(target, **attributes)
            mount.tree.record(node, entry, since_s, is_written=True)

        if file is None:
            mount.calls.on(store, node)
        else:
            file.commit()  # A later commit would overwrite the new attributes with older ones.
            mount.calls.on_open(store, node)
            node.check_version()

    def readlink(self, _: FuseRequest, node: Node) -> bytes:
        """Returns a symlink's target, or the old target if it was replaced since its lookup."""
        mount = self._mount
        try:
            entry = mount.calls.on(mount.posix.stat, node)
        except OSError:
            if (mount.name_cache_s and not node.is_deleted) or node.link is None:
                raise
            entry = node.link
        return entry.checked_target(mount.tree.prefix).encode()

    def statfs(self, _: FuseRequest, __: Node) -> tuple[int, int, int, int, int, int]:
        """Returns the usage of the file system, whose size is the volume's quota."""
        with contextlib.suppress(QuotaExceeded, StorageFull):
            self._mount.posix.flush()
        nbytes, free_bytes, files, free_files = capacity(self._mount.headroom.read())
        blocks, free_blocks = nbytes // _BLOCK_BYTES, free_bytes // _BLOCK_BYTES
        return _BLOCK_BYTES, blocks, free_blocks, files, free_files, NAME_BYTES_MAX

    # ------------------------------------------------------------------------ extended attributes

    def getxattr(self, _: FuseRequest, node: Node, name: bytes, size: int) -> bytes | int:
        if name == _FLUSH_XATTR:
            self._mount.posix.flush()
            self._mount.losses.report()
        text = _xattr_name(name)
        self._refresh(node)
        if (value := node.entry.xattrs.get(text)) is None:
            raise failure(errno.ENODATA)
        return _fitted(value, size)

    def listxattr(self, request: FuseRequest, node: Node, size: int) -> bytes | int:
        self._refresh(node)
        shown = _XATTR_PREFIXES[:1] if request.uid else _XATTR_PREFIXES
        names = sorted(name.encode() for name in node.entry.xattrs)
        return _fitted(b"".join(name + b"\0" for name in names if name.startswith(shown)), size)

    def setxattr(self, _: FuseRequest, node: Node, name: bytes, value: bytes, flags: int) -> None:
        if flags == os.XATTR_CREATE | os.XATTR_REPLACE:  # One of the two conditions must fail.
            self._refresh(node)
            raise failure(errno.EEXIST if _xattr_name(name) in node.entry.xattrs else errno.ENODATA)
        exist = {os.XATTR_CREATE: False, os.XATTR_REPLACE: True}.get(flags)
        self._store(node, xattrs={_xattr_name(name): value}, xattrs_exist=exist)

    def removexattr(self, _: FuseRequest, node: Node, name: bytes) -> None:
        self._store(node, xattrs={_xattr_name(name): None}, xattrs_exist=True)


def _xattr_name(name: bytes) -> str:
    if not name.startswith(_XATTR_PREFIXES):
        raise failure(errno.EOPNOTSUPP)
    return text_of(name)


def _fitted(value: bytes, size: int) -> bytes | int:
    if size and len(value) > size:
        raise failure(errno.ERANGE)
    return value if size else len(value)
