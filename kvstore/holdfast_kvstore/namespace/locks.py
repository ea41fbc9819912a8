"""The rules of advisory locks on one file."""

from __future__ import annotations

from holdfast_kvstore.errors import InvalidArgument, QuotaExceeded
from holdfast_kvstore.reasons import Reason
from holdfast_proto import namespace_pb2 as ns

_LOCKS_MAX = 1024
"""The maximum number of locked ranges of one file."""
_FILES_MAX = 4096
"""The maximum number of files on which one session holds locks."""


def check_lock(lock: ns.FileLock) -> None:
    """Raises InvalidArgument if a lock has an unknown mode or an empty range."""
    if lock.start >= lock.end or lock.mode not in ns.FileLock.Mode.values():
        raise InvalidArgument("a lock needs a known mode, and a range of at least one byte")


def check_counts(locks: int, files: int) -> None:
    """Raises QuotaExceeded if a file has too many `locks`, or a session too many locked `files`."""
    if locks > _LOCKS_MAX or files > _FILES_MAX:
        raise QuotaExceeded(
            f"a file can have {_LOCKS_MAX} locks, and a client can lock {_FILES_MAX} files",
            reason=Reason.TOO_MANY_LOCKS,
        )


def _same_owner(one: ns.FileLock, other: ns.FileLock) -> bool:
    return (one.session, one.owner, one.is_flock) == (other.session, other.owner, other.is_flock)


def conflicts(held: ns.FileLock, wanted: ns.FileLock) -> bool:
    """Returns whether one lock is in the way of another."""
    return (
        held.is_flock == wanted.is_flock
        and not _same_owner(held, wanted)
        and ns.FileLock.EXCLUSIVE in (held.mode, wanted.mode)
        and held.start < wanted.end
        and wanted.start < held.end
    )


def replaced(locks: list[ns.FileLock], wanted: ns.FileLock) -> list[ns.FileLock]:
    """Returns the locks with `wanted` applied, splitting or merging its owner's other locks."""
    kept, start, end = [], wanted.start, wanted.end
    for held in locks:
        if not _same_owner(held, wanted) or held.end < wanted.start or wanted.end < held.start:
            kept.append(held)
        elif held.mode == wanted.mode:
            start, end = min(start, held.start), max(end, held.end)
        else:
            parts = ((held.start, wanted.start), (wanted.end, held.end))
            kept += [_with_range(held, *part) for part in parts if part[0] < part[1]]
    return [*kept, _with_range(wanted, start, end)] if wanted.mode else kept


def _with_range(lock: ns.FileLock, start: int, end: int) -> ns.FileLock:
    return ns.FileLock(
        mode=lock.mode,
        start=start,
        end=end,
        owner=lock.owner,
        pid=lock.pid,
        is_flock=lock.is_flock,
        session=lock.session,
    )
