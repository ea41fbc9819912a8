"""Translates between the owners that a volume stores and those that programs see."""

from __future__ import annotations

import os
import stat
from dataclasses import dataclass, field

from holdfast import FileStat

_GROUP_FILE = stat.S_IRGRP | stat.S_IWGRP
_GROUP_DIRECTORY = stat.S_IRWXG | stat.S_ISGID


@dataclass(frozen=True, slots=True)
class IdMap:
    """Swaps the stored id 0 with the id of the user who mounts, in both directions.

    Objects are stored with id 0, and so are the files that users write through their own mounts.
    Whoever mounts the volume therefore appears as the owner of all those files.
    """

    own: int

    def __call__(self, number: int) -> int:
        return 0 if number == self.own else number or self.own


@dataclass(frozen=True, slots=True)
class Ownership:
    """How a mount presents owners and groups. The kernel checks permissions against these."""

    uid: int | None = None
    """The owner of all files."""
    gid: int | None = None
    """The group of all files."""
    shared_gid: int | None = None
    """Like `gid`, but the group can also read and write the root, and all files that are stored
    with another group.

    This imitates the kubelet's `chgrp -R` and `chmod -R g+rw` for `fsGroup`. A file is stored with
    this group when it is created, or its mode or group is set. From then on, its own mode applies.
    """
    users: IdMap = field(default_factory=lambda: IdMap(os.geteuid()))
    groups: IdMap = field(default_factory=lambda: IdMap(os.getegid()))

    def shown(self, entry: FileStat, *, is_root: bool = False) -> tuple[int, int, int]:
        uid = self.users(entry.uid) if self.uid is None else self.uid
        gid = self.groups(entry.gid)
        if self.shared_gid is None:
            return entry.mode, uid, gid if self.gid is None else self.gid
        if gid == self.shared_gid and not is_root:
            return entry.mode, uid, gid
        mode = entry.mode | (_GROUP_DIRECTORY if entry.is_dir else _GROUP_FILE)
        return mode, uid, self.shared_gid

    def of_new(self, uid: int, gid: int, directory: FileStat) -> dict[str, int]:
        if self.shared_gid is not None:
            gid = self.groups(self.shared_gid)
        else:
            gid = directory.gid if directory.mode & stat.S_ISGID else self.groups(gid)
        return {"uid": self.users(uid), "gid": gid}

    def changed(self, mode: int | None, uid: int | None, gid: int | None) -> dict[str, int | None]:
        """Returns the ids to store for a `chmod` or `chown`. None leaves one as it is."""
        if self.shared_gid is not None and (mode, gid) != (None, None):
            gid = self.shared_gid
        return {
            "uid": None if uid is None else self.users(uid),
            "gid": None if gid is None else self.groups(gid),
        }
