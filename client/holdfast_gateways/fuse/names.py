"""The operations that look up, add and remove names."""

from __future__ import annotations

import contextlib
import errno
import os
import stat
from collections.abc import Callable
from typing import Any

from holdfast import FileRef, FileStat, NameRef, PinnedFile
from holdfast.errors import AlreadyExists, NotFound, PermissionDenied
from holdfast_gateways.fuse import protocol
from holdfast_gateways.fuse.attributes import LASTING_S, Attributes
from holdfast_gateways.fuse.files import Files
from holdfast_gateways.fuse.mounted import MountedVolume
from holdfast_gateways.fuse.protocol import EntryReply, Stat, failure, name_of, text_of
from holdfast_gateways.fuse.resolver import is_stale
from holdfast_gateways.fuse.tree import Node
from holdfast_native import FuseRequest

_ATTEMPTS_MAX = 4
_ABSENT: Stat = (0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0)
_ACCESS = {os.O_RDONLY: os.R_OK, os.O_WRONLY: os.W_OK}


class Names:
    """The cluster decides races between mounts, unless this one holds a delegation."""

    OPERATIONS = "lookup create mknod mkdir symlink link unlink rmdir rename"

    def __init__(self, mount: MountedVolume, files: Files, attributes: Attributes) -> None:
        self._mount = mount
        self._tree = mount.tree
        self._files = files
        self._attributes = attributes

    def lookup(self, request: FuseRequest, directory: Node, raw: bytes) -> EntryReply:
        """The kernel keeps that a name is absent only while a lease vouches for it."""
        tree, text = self._tree, _existing_name(raw)
        lease = self._mount.lease_number()
        if lease and self._mount.posix.lacks(directory.entry.inode, text):
            self._mount.resolver.check_walk(directory, request)
            return self._absent(directory, text, lease)
        retry = self._mount.retries.find(request)

        def find(parent: FileRef) -> FileStat:
            if retry is not None and not retry.is_over:
                with contextlib.suppress(PermissionDenied):
                    self._mount.retries.pin(request, None, since)
                    pinned = self._mount.posix.open(_name(parent, text))
                    self._mount.retries.pin(request, pinned, since)
                    return pinned.info
            return self._mount.posix.stat(_name(parent, text))

        for _ in range(_ATTEMPTS_MAX):
            since, lease = tree.tick(), self._mount.lease_number()
            try:
                entry = self._mount.resolver.call(directory, find, request)
            except NotFound:
                return self._absent(directory, text, lease)
            if is_current := tree.is_current(directory, since):
                break
        if (known := tree.find(entry.inode)) and not (retry and retry.is_open):
            self._check_old_name(request, directory, text, known)
        with tree.lock:
            node = tree.reference(entry, since)
            tree.bind(directory, text, node)
        if retry is not None and not retry.is_over:
            is_current = False
            if entry.is_dir:
                retry.directories.add(node.number)
        return self._attributes.reply(node, is_name_current=is_current)

    def _absent(self, directory: Node, text: str, lease: int) -> EntryReply:
        mount = self._mount
        if mount.volume.is_snapshot:
            return _ABSENT, 0.0, LASTING_S
        if not lease or lease != mount.lease_number():
            raise failure(errno.ENOENT)
        return _ABSENT, 0.0, mount.kernel.keep_absent(directory, text, mount.posix.lease_left_s)

    def _check_old_name(self, request: FuseRequest, directory: Node, text: str, node: Node) -> None:
        """Raises ESTALE if the same system call may hold the inode under its name before a rename.

        The kernel would take the two names for hard links, and let a rename between them succeed.
        """
        if self._tree.child(directory, text) is not node:
            self._mount.feed.catch_up()
        with self._tree.lock:
            name = directory.names[0].child(text) if directory.names else None
            if name is not None and name.has_replaced:
                # The kernel ignores an error here, and asks again when it gets another inode.
                name.has_replaced = False
                return
        self._mount.resolver.check_walk(node, request)

    # ------------------------------------------------------------------------ adding

    def create(
        self, request: FuseRequest, directory: Node, raw: bytes, mode: int, flags: int
    ) -> tuple[EntryReply, int, int]:
        """Creates and opens a file. Without O_EXCL, it opens one that another client just made."""
        mount, text = self._mount, name_of(raw)
        owned = self._owned(request, directory, mode)
        is_new = True

        def create(parent: FileRef) -> PinnedFile[FileStat]:
            nonlocal is_new
            for _ in range(_ATTEMPTS_MAX):
                try:
                    return mount.posix.create(_name(parent, text), **owned)
                except AlreadyExists:
                    if flags & os.O_EXCL:
                        raise
                if pinned := self._open_existing(request, _name(parent, text), flags):
                    is_new = False
                    return pinned
            raise failure(errno.ESTALE)

        mount.retries.end(request)
        since = self._tree.tick()
        pinned = mount.resolver.call(directory, create, request)
        node = self._added(directory, text, pinned.info, since)
        opened = self._files.add_handle(node, pinned, since, flags & ~(os.O_TRUNC * is_new))
        if file := self._files.find(node):
            file.is_new = is_new and flags & os.O_ACCMODE != os.O_RDONLY
        return self._attributes.reply(node), *opened

    def _open_existing(
        self, request: FuseRequest, name: NameRef, flags: int
    ) -> PinnedFile[FileStat] | None:
        """The kernel checks no permission on a file that it takes to be new. What the plain mode
        bits do not allow is therefore sent back to it, to be looked up and opened as usual."""
        try:
            pinned = self._mount.posix.open(name)
        except NotFound as error:
            if is_stale(error):
                raise
            return None
        entry = pinned.info
        wanted = _ACCESS.get(flags & os.O_ACCMODE, os.R_OK | os.W_OK)
        wanted |= os.W_OK if flags & os.O_TRUNC else 0
        is_owner = self._mount.users(entry.uid) == request.uid
        granted = entry.mode >> 6 if is_owner else entry.mode & entry.mode >> 3
        if stat.S_ISREG(entry.mode) and (not request.uid or granted & wanted == wanted):
            return pinned
        pinned.close()
        raise failure(errno.ESTALE)

    def mknod(
        self, request: FuseRequest, directory: Node, raw: bytes, mode: int, device: int
    ) -> EntryReply:
        """Creates a special file, or a regular one without opening it."""
        special = 0 if stat.S_ISREG(mode) else stat.S_IFMT(mode)
        owned = self._owned(request, directory, mode)

        def create(name: NameRef) -> FileStat:
            with self._mount.posix.create(name, special=special, device=device, **owned) as pinned:
                return pinned.info

        return self._add(request, directory, raw, create)

    def mkdir(self, request: FuseRequest, directory: Node, raw: bytes, mode: int) -> EntryReply:
        """Creates a directory."""
        owned = self._owned(request, directory, mode | directory.entry.mode & stat.S_ISGID)
        return self._add(request, directory, raw, lambda n: self._mount.posix.mkdir(n, **owned))

    def symlink(self, request: FuseRequest, directory: Node, raw: bytes, to: bytes) -> EntryReply:
        """Creates a symbolic link."""
        posix, target, owned = (
            self._mount.posix,
            text_of(to),
            self._owned(request, directory, 0o777),
        )
        return self._add(request, directory, raw, lambda n: posix.symlink(target, n, **owned))

    def link(self, request: FuseRequest, node: Node, parent: int, raw: bytes) -> EntryReply:
        """Gives a file another name."""
        mount, directory, text = self._mount, self._tree.nodes[parent], name_of(raw)
        with self._whole(node):
            since = self._tree.tick()
            entry = mount.resolver.call_with(
                [node, directory], lambda file, to: mount.posix.link(file, _name(to, text)), request
            )
        return self._attributes.reply(self._added(directory, text, entry, since))

    def _add(
        self, request: FuseRequest, directory: Node, raw: bytes, add: Callable[[NameRef], FileStat]
    ) -> EntryReply:
        text, since = name_of(raw), self._tree.tick()
        entry = self._mount.resolver.call(directory, lambda to: add(_name(to, text)), request)
        return self._attributes.reply(self._added(directory, text, entry, since))

    def _added(self, directory: Node, text: str, entry: FileStat, since: int) -> Node:
        with self._tree.lock:
            node = self._tree.reference(entry, since)
            self._tree.bind(directory, text, node)
            self._tree.edited(directory, entry.is_dir, entry.ctime_ns)
            if self._tree.disturbed_at > since and node.names:
                self._mount.kernel.expire(node.names[0])
        return node

    def _owned(self, request: FuseRequest, directory: Node, mode: int) -> dict[str, Any]:
        """Returns the attributes of a new inode. The kernel has already applied the umask."""
        inherits = directory.entry.mode & stat.S_ISGID
        gid = directory.entry.gid if inherits else self._mount.groups(request.gid)
        return {"mode": stat.S_IMODE(mode), "uid": self._mount.users(request.uid), "gid": gid}

    # ------------------------------------------------------------------------ removing

    def unlink(self, request: FuseRequest, directory: Node, raw: bytes) -> None:
        """Removes a file's name."""
        self._remove(request, directory, name_of(raw), "")

    def rmdir(self, request: FuseRequest, directory: Node, raw: bytes) -> None:
        """Removes an empty directory."""
        self._remove(request, directory, name_of(raw), "/")

    def _remove(self, request: FuseRequest, directory: Node, text: str, suffix: str) -> None:
        mount, tree = self._mount, self._tree

        def remove(parent: FileRef) -> None:
            with mount.resolver.removing():
                entry = mount.posix.remove(_name(parent, text + suffix))
                if node := tree.find(entry.inode):
                    tree.unlinked(directory, text, node, entry.links)
                tree.edited(directory, -entry.is_dir, entry.ctime_ns)

        if (known := tree.child(directory, text)) and known.entry.links > 1:
            self._commit(known)
        mount.resolver.call(directory, remove, request)

    def rename(
        self, request: FuseRequest, old: Node, raw: bytes, parent: int, new_raw: bytes, flags: int
    ) -> None:
        """Moves a name. The file's data is committed first, so that the new name never lacks it."""
        if flags & ~protocol.RENAME_NOREPLACE:
            raise failure(errno.EINVAL)
        mount, tree = self._mount, self._tree
        new, text, new_text = tree.nodes[parent], name_of(raw), name_of(new_raw)
        moved = tree.child(old, text)

        def rename(source: FileRef, target: FileRef) -> None:
            with mount.resolver.removing():
                since = tree.tick()
                entry = mount.posix.rename(
                    _name(source, text), _name(target, new_text), if_absent=bool(flags)
                )
                with tree.lock:
                    self._renamed(old, text, new, new_text, entry, since)
                    if moved and moved.entry.inode != entry.inode:
                        # The kernel moves the inode that it had cached, not the one that moved.
                        moved.is_fresh = False
                        mount.kernel.expire_in(new, new_text)

        with self._whole(moved):
            mount.resolver.call_with([old, new], rename, request)

    def _renamed(
        self, old: Node, text: str, new: Node, new_text: str, entry: FileStat, since: int
    ) -> None:
        tree = self._tree
        node, replaced = tree.find(entry.inode), tree.child(new, new_text)
        if replaced is not None and replaced is not node:
            tree.unlinked(new, new_text, replaced, max(0, replaced.entry.links - 1))
        if node is not None:
            tree.bind(new, new_text, node)
            tree.unbind(old, text, node)
            tree.record(node, entry, since, is_written=True)
            node.is_fresh &= not node.handles or entry.etag == node.etag
        tree.edited(new, entry.is_dir and replaced is None, entry.ctime_ns)
        tree.edited(old, -entry.is_dir, entry.ctime_ns)

    def _commit(self, node: Node | None) -> None:
        if node is not None and (file := self._files.find(node)) is not None:
            file.commit()

    def _whole(self, node: Node | None) -> contextlib.AbstractContextManager[None]:
        """Commits a file, and keeps it from taking a good one's place if it has lost changes."""
        self._commit(node)
        mount, inode = self._mount, node.entry.inode if node else 0
        return mount.posix.provided(lambda: mount.losses.check_complete(inode))


def _name(directory: FileRef, text: str) -> NameRef:
    return NameRef(directory.path + text, directory.inode)


def _existing_name(raw: bytes) -> str:
    """A name that is not UTF-8 does not exist. Only an attempt to create it says why."""
    try:
        return name_of(raw)
    except OSError as error:
        raise failure(errno.ENOENT) if error.errno == errno.EILSEQ else error from None
