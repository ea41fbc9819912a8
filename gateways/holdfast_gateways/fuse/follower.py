"""Keeps the kernel's cached pages of open files current. The kernel reads those without asking."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from time import monotonic

from holdfast.errors import HoldfastError
from holdfast_gateways.fuse.files import Files
from holdfast_gateways.fuse.mounted import MountedVolume
from holdfast_gateways.fuse.open_file import OpenFile
from holdfast_gateways.fuse.tree import Node

_QUIET_S = 0.5
"""Pages are not dropped this close to a getattr, which drops them itself. The kernel ignores a
reply that overlaps a drop, so a program that has just got a lock would read with the old size."""


class Follower:
    """Drops pages after another client's change, and after the key was refused.

    Call each method regularly in a thread of its own, because both may block.
    """

    def __init__(
        self, mount: MountedVolume, files: Files, open_directories: Callable[[], list[Node]]
    ) -> None:
        self._mount = mount
        self._files = files
        self._open_directories = open_directories
        self._was_denied = False
        self._position, self._since_s = mount.key.position, monotonic()
        """A position of the change log, and a time at which the log had reached it."""
        self._current: set[OpenFile] = set()
        """The files that have all changes up to `_position`."""

    def check_key(self) -> None:
        """Polls the cluster while anything is open that no subtree lease covers. A refused key is
        not polled, so that it does not fill the audit log."""
        mount, key = self._mount, self._mount.key
        nodes = self._files.open_nodes() + self._open_directories()
        if not key.is_denied and not all(map(mount.is_exact, nodes)):
            with suppress(OSError, HoldfastError):
                key.verify()
        was_denied, self._was_denied = self._was_denied, key.is_denied
        if self._was_denied and not was_denied:
            for node in nodes:
                mount.kernel.drop_pages(node)

    def follow_changes(self) -> None:
        """Refreshes the open files that others have changed, up to the last poll of `check_key`."""
        mount, position, now_s = self._mount, self._mount.key.position, monotonic()
        if mount.volume.is_snapshot or mount.key.is_denied:
            return
        files = {it for it in self._files.open_files() if not it.node.is_deleted}
        has_moved = position != self._position
        files -= self._refresh(files, has_moved=has_moved).keys()
        for file in files:
            if file.has_overtaken_pages and monotonic() - file.node.asked_at_s > _QUIET_S:
                self._files.drop_outdated_pages(file)
        self._current = files
        if has_moved:
            self._position, self._since_s = position, now_s

    def catch_up(self, files: set[OpenFile]) -> None:
        """Makes the pages of open files current before it returns. Any thread may call it."""
        if self._mount.volume.is_snapshot:
            return
        files = {it for it in files if not it.node.is_deleted}
        for error in self._refresh(files, has_moved=True).values():
            raise error
        for file in files:
            if file.has_overtaken_pages:
                self._files.drop_outdated_pages(file)

    def _refresh(self, files: set[OpenFile], *, has_moved: bool) -> dict[OpenFile, HoldfastError]:
        """Refreshes the files that others may have changed. Returns the errors worth a retry."""
        unsure, errors = [it for it in files if not self._mount.is_exact(it.node)], {}
        changed = self._changed_inodes() if has_moved and unsure else set()
        for file in unsure:
            node = file.node
            is_behind = file not in self._current and node.read_at_s <= self._since_s
            # The change log names only the hard link that was used, which the key may not see.
            is_linked = has_moved and node.entry.links > 1
            if is_behind or is_linked or changed is None or node.entry.inode in changed:
                try:
                    self._files.refresh(file)
                except (OSError, HoldfastError) as error:
                    if isinstance(error, HoldfastError) and error.retryable:
                        errors[file] = error
        return errors

    def _changed_inodes(self) -> set[int] | None:
        """Returns the inodes that others have changed after `_position`, or None if unknown."""
        mount = self._mount
        if not mount.volume.permitted_prefixes("list"):
            return None
        try:
            page = mount.volume.changes_page(self._position)
        except HoldfastError:
            return None
        is_reset = page.restored_position > self._position
        if page.more or is_reset or any(it.kind == "rollback" for it in page.changes):
            return None
        return {it.inode for it in page.changes if it.origin != mount.posix.origin}
