"""The free space that a member needs on its own disk, which backups must leave alone."""

from __future__ import annotations

import shutil
from collections.abc import Iterable
from pathlib import Path

from holdfast_kvstore.backup_file import NO_DISK, disks_of
from holdfast_kvstore.errors import FailedPrecondition
from holdfast_metanode.cluster.context import MemberContext


def reserve_bytes(member: MemberContext) -> int:
    """Returns the bytes to keep free: twice the size of the next checkpoint and the Raft log."""
    return 2 * (member.store.used_bytes + member.config.raft.compact_bytes)


def check_backup_fits(member: MemberContext, folder: Path, copies: int) -> None:
    """Raises FailedPrecondition unless an existing folder has room for `copies` of the state, and
    OSError if the folder cannot be examined."""
    needed, free = copies * member.store.used_bytes, shutil.disk_usage(folder).free
    is_shared = folder.stat().st_dev == member.config.member.data.stat().st_dev
    reserve = reserve_bytes(member) if is_shared else 0
    if needed + reserve > free:
        kept = f", beside {reserve >> 20} MiB for its log and checkpoints" if is_shared else ""
        raise FailedPrecondition(
            f"{folder} on member {member.config.member.id} has {free >> 20} MiB free, and a backup "
            f"needs {needed >> 20} MiB{kept}"
        )


def is_beside_metadata(member: MemberContext, disks: Iterable[str]) -> bool:
    """Returns whether a backup on `disks` is on none, or on one with a member's data."""
    used = {NO_DISK, *disks_of(member.config.member.data)}
    for voter in member.host.status.configuration.voters:
        used.update(member.peer_disks.get(voter, ()))
    return not used.isdisjoint(disks) and member.rules().notes_backup_disks
