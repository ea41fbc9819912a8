"""The operations that look up, add and remove names."""

from __future__ import annotations

import contextlib
import errno
import os
import stat
from collections.abc import Callable
from functools import partial
from time import monotonic
from typing import Any

from holdfast import EntryRef, FileStat, PinnedFile
from holdfast.errors import AlreadyExists, NotFound, PermissionDenied
from holdfast_gateways.fuse import protocol
from holdfast_gateways.fuse.attributes import Attributes
from holdfast_gateways.fuse.files import Files
from holdfast_gateways.fuse.kernel_cache import LASTING_S
from holdfast_gateways.fuse.mounted import MountedVolume
from holdfast_gateways.fuse.protocol import (
    ROOT,
    EntryReply,
    Stat,
    failure,
    is_stale,
    name_of,
    text_of,
)
from holdfast_gateways.fuse.tree import Name, Node
from holdfast_kvstore.runtime.lru import LruCache
from holdfast_native import FuseRequest

_ATTEMPTS_MAX = 4
_LOOKUPS_MAX, _SAME_CALL_S = 1024, 1.0
_ABSENT: Stat = (0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0)
_ACCESS = {os.O_RDONLY: os.R_OK, os.O_WRONLY: os.W_OK}


class Names:
    """The operations on names. The cluster orders conflicting changes, except while a subtree lease
    lets this mount defer its changes."""

    OPERATIONS = "lookup create mknod mkdir symlink link unlink rmdir rename"

    def __init__(self, mount: MountedVolume, files: Files, attributes: Attributes) -> None:
        self._mount = mount
        self._tree = mount.tree
        self._files = files
        self._attributes = attributes
        self._last_found: LruCache[tuple[int, int], tuple[Name, float]] = LruCache(_LOOKUPS_MAX)
        """By thread and inode: the name and the time of the last lookup."""

    def lookup(self, request: FuseRequest, directory: Node, raw: bytes) -> EntryReply:
        """Looks a name up. The kernel may cache the result only under a subtree lease."""
        mount, name, since_s = self._mount, (directory, _existing_name(raw)), monotonic()
        if name[1].endswith(protocol.UNREACHABLE):
            raise failure(errno.EINVAL)
        if mount.posix.lacks(directory.entry.inode, name[1]) and not directory.is_retired:
            return self._absent(name, since_s)
        try:
            entry, pinned = mount.calls.on(partial(self._find, name[1]), name)
        except NotFound:
            return self._absent(name, since_s)
        except OSError:  # The directory is gone. After ESTALE, the kernel walks the path again.
            is_outdated = directory.is_retired or mount.name_cache_s
            raise failure(errno.ESTALE if is_outdated else errno.ENOENT) from None
        if pinned is None and entry.links == 1:
            self._check_not_renamed(request, name, entry.inode, since_s)
        node = self._tree.reference(entry, since_s, name)
        if entry.is_dir and len(node.names) > 1 and node.last_name == name:
            for old in [it for it in node.names if it[0] is not directory]:
                self._tree.unbind(old)
                mount.kernel.drop_moved(old)
        if entry.target:
            node.link = entry
        if pinned is not None:
            mount.pins.add(node, pinned, since_s)
        return self._attributes.reply_to_read(node, mount.name_s(directory, since_s))

    def _check_not_renamed(
        self, request: FuseRequest, name: Name, inode: int, since_s: float
    ) -> None:
        """Raises ESTALE if the kernel has just seen this file, which has one link, by another name.

        The kernel may be looking up the source and the target of a rename that another client has
        already made. It would take the two names for hard links, and report success.

        The kernel has the other name either from a lookup by the same thread, or from its cache.
        The mount cannot expire that cached name, because the rename holds the directory's lock.
        """
        tree, kernel, key = self._tree, self._mount.kernel, (request.pid, inode)
        node, recent_s = tree.find(inode), since_s - _SAME_CALL_S
        last, at_s = self._last_found.peek(key) or (None, recent_s)
        others = [
            other
            for other in (node.names.copy() if node else ())
            if other != name
            and ((other == last and at_s > recent_s) or kernel.may_be_outdated(other[0], recent_s))
        ]
        if not others:
            self._last_found.put(key, (name, monotonic()))
        elif tree.child(name) in (None, node):
            for other in others:
                tree.unbind(other)
                kernel.expire_name(other)
            raise failure(errno.ESTALE)
        # Otherwise the kernel is revalidating a cached name. It would ignore an error here, and
        # look the name up again.

    def _find(self, text: str, name: EntryRef) -> tuple[FileStat, PinnedFile[FileStat] | None]:
        if self._mount.pins.is_contended(text):
            with contextlib.suppress(PermissionDenied):
                pinned = self._mount.posix.open(name)
                return pinned.info, pinned
        return self._mount.posix.stat(name), None

    def _absent(self, name: Name, since_s: float) -> EntryReply:
        mount = self._mount
        if mount.volume.is_snapshot:
            return _ABSENT, 0.0, LASTING_S
        if self._tree.child(name) is not None and since_s > name[0].edited_at_s:
            self._tree.unbind(name)
        if not (valid_s := mount.kernel.grant_absent(name, since_s)):
            raise failure(errno.ENOENT)
        return _ABSENT, 0.0, valid_s

    # ------------------------------------------------------------------------ adding

    def create(
        self, request: FuseRequest, directory: Node, raw: bytes, mode: int, flags: int
    ) -> tuple[EntryReply, int, int]:
        """Creates and opens a file. Without O_EXCL, it opens an existing one instead."""
        mount, name = self._mount, (directory, name_of(raw))
        owned = self._owned(request, directory, mode)
        is_new = True

        def create(ref: EntryRef) -> PinnedFile[FileStat]:
            nonlocal is_new
            for _ in range(_ATTEMPTS_MAX):
                try:
                    return mount.posix.create(ref, **owned)
                except AlreadyExists:
                    if flags & os.O_EXCL:
                        raise
                if pinned := self._open_existing(request, ref, flags):
                    is_new = False
                    return pinned
            raise failure(errno.ESTALE)

        since_s = monotonic()
        pinned = mount.calls.on(create, name)
        node = self._added(name, pinned.info, since_s, is_new=is_new)
        opened = self._files.add_handle(node, pinned, since_s, flags & ~(os.O_TRUNC * is_new))
        if file := self._files.find(node):
            file.is_new = is_new and flags & os.O_ACCMODE != os.O_RDONLY
        return self._reply_added(node, directory, since_s), *opened

    def _open_existing(
        self, request: FuseRequest, name: EntryRef, flags: int
    ) -> PinnedFile[FileStat] | None:
        """Opens a file that `create` found. The kernel skips permission checks for a file that it
        believes is new, so unless the mode bits allow access, ESTALE forces a normal open."""
        try:
            pinned = self._mount.posix.open(name)
        except NotFound as error:
            if is_stale(error):
                raise
            return None
        entry = pinned.info
        wanted = _ACCESS.get(flags & os.O_ACCMODE, os.R_OK | os.W_OK)
        wanted |= os.W_OK if flags & os.O_TRUNC else 0
        mode, owner, _ = self._mount.ownership.shown(entry)
        granted = mode >> 6 if owner == request.uid else mode & mode >> 3
        if stat.S_ISREG(entry.mode) and (not request.uid or granted & wanted == wanted):
            return pinned
        pinned.close()
        raise failure(errno.ESTALE)

    def mknod(
        self, request: FuseRequest, directory: Node, raw: bytes, mode: int, device: int
    ) -> EntryReply:
        special = 0 if stat.S_ISREG(mode) else stat.S_IFMT(mode)
        owned = self._owned(request, directory, mode)

        def create(name: EntryRef) -> FileStat:
            with self._mount.posix.create(name, special=special, device=device, **owned) as pinned:
                return pinned.info

        return self._add(directory, raw, create)

    def mkdir(self, request: FuseRequest, directory: Node, raw: bytes, mode: int) -> EntryReply:
        above = self._mount.ownership.shown(directory.entry, is_root=directory.number == ROOT)[0]
        owned = self._owned(request, directory, mode | above & stat.S_ISGID)
        return self._add(directory, raw, lambda n: self._mount.posix.mkdir(n, **owned))

    def symlink(self, request: FuseRequest, directory: Node, raw: bytes, to: bytes) -> EntryReply:
        target, owned = text_of(to), self._owned(request, directory, 0o777)
        return self._add(directory, raw, lambda n: self._mount.posix.symlink(target, n, **owned))

    def link(self, _: FuseRequest, node: Node, parent: int, raw: bytes) -> EntryReply:
        mount, name = self._mount, (self._tree.nodes[parent], name_of(raw))
        with self._whole(node):
            since_s = monotonic()
            entry = mount.calls.on(mount.posix.link, node, name)
        return self._reply_added(self._added(name, entry, since_s), name[0], since_s)

    def _add(self, directory: Node, raw: bytes, add: Callable[[EntryRef], FileStat]) -> EntryReply:
        name, since_s = (directory, name_of(raw)), monotonic()
        node = self._added(name, self._mount.calls.on(add, name), since_s)
        return self._reply_added(node, directory, since_s)

    def _added(self, name: Name, entry: FileStat, since_s: float, *, is_new: bool = True) -> Node:
        with self._tree.lock:
            if is_new:
                self._tree.edited(name[0], entry.is_dir, entry.ctime_ns)
            return self._tree.reference(entry, since_s, name)

    def _reply_added(self, node: Node, directory: Node, since_s: float) -> EntryReply:
        """Returns the reply for a new name. No other local change can race with it, because the
        kernel holds the directory's lock."""
        is_granted = self._mount.kernel.grant(directory, since_s)
        return self._attributes.reply(node, LASTING_S if is_granted else self._mount.name_cache_s)

    def _owned(self, request: FuseRequest, directory: Node, mode: int) -> dict[str, Any]:
        """Returns the attributes of a new inode. The kernel has already applied the umask."""
        ids = self._mount.ownership.of_new(request.uid, request.gid, directory.entry)
        return {"mode": stat.S_IMODE(mode), **ids}

    # ------------------------------------------------------------------------ removing

    def unlink(self, _: FuseRequest, directory: Node, raw: bytes) -> None:
        self._remove(directory, name_of(raw), "")

    def rmdir(self, _: FuseRequest, directory: Node, raw: bytes) -> None:
        self._remove(directory, name_of(raw), "/")

    def _remove(self, directory: Node, text: str, suffix: str) -> None:
        mount, tree = self._mount, self._tree

        def remove(name: EntryRef) -> None:
            with mount.calls.removing():
                entry = mount.posix.remove(name)
                with tree.lock:
                    tree.unbind((directory, text))
                    if node := tree.find(entry.inode):
                        tree.unlinked(node, entry.links)
                    tree.edited(directory, -entry.is_dir, entry.ctime_ns)

        if (known := tree.child((directory, text))) and known.entry.links > 1:
            self._commit(known)
        mount.calls.on(remove, (directory, text + suffix))

    def rename(
        self, _: FuseRequest, old: Node, raw: bytes, parent: int, new_raw: bytes, flags: int
    ) -> None:
        """Moves a name. The file's data is committed first, so that the new name never lacks it."""
        if flags & ~protocol.RENAME_NOREPLACE:
            raise failure(errno.EINVAL)
        mount, tree = self._mount, self._tree
        source, target = (old, name_of(raw)), (tree.nodes[parent], name_of(new_raw))
        moved = tree.child(source)

        def rename(source_ref: EntryRef, target_ref: EntryRef) -> None:
            with mount.calls.removing():
                since_s = monotonic()
                entry = mount.posix.rename(source_ref, target_ref, if_absent=bool(flags))
                with tree.lock:
                    self._renamed(source, target, entry, since_s)
            if moved is not None and moved.entry.inode == entry.inode:
                mount.kernel.note_move(old, target, since_s)
            else:
                # The file was replaced, and the kernel would give the new name to the old inode.
                mount.kernel.expire_name(target)

        with self._whole(moved):
            mount.calls.on(rename, source, target)

    def _renamed(self, source: Name, target: Name, entry: FileStat, since_s: float) -> None:
        tree = self._tree
        node, replaced = tree.find(entry.inode), tree.child(target)
        tree.unbind(source)
        tree.unbind(target)
        if replaced is not None and replaced is not node:
            tree.unlinked(replaced, max(0, replaced.entry.links - 1))
        if node is not None:
            tree.bind(target, node)
            tree.record(node, entry, since_s, is_written=True)
            node.check_version()
        tree.edited(target[0], entry.is_dir and replaced is None, entry.ctime_ns)
        tree.edited(source[0], -entry.is_dir, entry.ctime_ns)

    def _commit(self, node: Node | None) -> None:
        if node is not None and (file := self._files.find(node)) is not None:
            file.commit()

    def _whole(self, node: Node | None) -> contextlib.AbstractContextManager[None]:
        """Commits a file. Calls made in the returned context fail if the file has lost changes."""
        self._commit(node)
        mount, number = self._mount, node.number if node else 0
        return mount.posix.provided(lambda: mount.losses.check_complete(number))


def _existing_name(raw: bytes) -> str:
    """Decodes a name for a lookup. One that is not UTF-8 gives ENOENT instead of EILSEQ."""
    try:
        return name_of(raw)
    except OSError as error:
        raise failure(errno.ENOENT) if error.errno == errno.EILSEQ else error from None
