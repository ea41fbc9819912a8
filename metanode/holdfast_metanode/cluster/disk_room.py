"""The free space that a member needs on its own disk, which backups must leave alone."""

from __future__ import annotations

import shutil
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import structlog

from holdfast_kvstore.backup_file import NO_DISK, disks_of
from holdfast_kvstore.errors import FailedPrecondition, HoldfastError, StorageFull, Unavailable
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.member_health import MemberHealth
from holdfast_metanode.config import MetanodeConfig
from holdfast_metanode.store.free_space import FREE_BYTES_MIN, REMEDY, lack_of_space
from holdfast_metanode.store.interface import EXPORTED

_LOG = structlog.get_logger("cluster")


def check_disks(config: MetanodeConfig, health: MemberHealth) -> None:
    """Refuses a change that would make the leader or a majority fail on a full disk."""
    own = {config.member.id} if lack_of_space(config.member.data) else set()
    full = own | (health.full - {config.member.id})
    is_majority = 2 * len(full) > health.voter_count
    if own or is_majority:
        names = " and of ".join(f"metadata node {it}" for it in sorted(full))
        # Callers retry Unavailable, and meanwhile the leadership is handed over.
        kind = StorageFull if is_majority else Unavailable
        raise kind(f"the disk of {names} is full, so changes are refused: {REMEDY}")


@contextmanager
def naming_full_disk(folder: Path) -> Iterator[None]:
    """Turns the error that ends a member into StorageFull, if the disk is too full for it."""
    try:
        yield
    except Exception as error:
        with suppress(OSError):
            # A copy of the state that did not fit has been removed again.
            copies = () if isinstance(error, HoldfastError) else folder.glob(f"state/*/{EXPORTED}")
            copy_bytes = max((it.stat().st_size for it in copies), default=0)
            if lack := lack_of_space(folder, copy_bytes + FREE_BYTES_MIN):
                _LOG.critical("the member stops, because its disk is full", found=lack)
                raise StorageFull(f"{lack}, and start it again (it stopped on: {error})") from error
        raise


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
