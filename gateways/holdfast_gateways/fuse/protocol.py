"""The flags, name rules and error numbers of the kernel's FUSE protocol."""

from __future__ import annotations

import errno
import os
import stat

from holdfast import errors
from holdfast_kvstore.reasons import Reason

ROOT = 1
NAME_BYTES_MAX = 255
UNREACHABLE = ".holdfast-unreachable"
"""The suffix of the name under which a listing has an entry that the mount cannot show."""

LOCKS = 1 << 1 | 1 << 10  # POSIX_LOCKS and FLOCK_LOCKS
CAPABILITIES = (
    1 << 13  # DO_READDIRPLUS
    | 1 << 15  # ASYNC_DIO
    | 1 << 18  # PARALLEL_DIROPS
    | 1 << 28  # HANDLE_KILLPRIV_V2, which saves a request before most writes
    | 1 << 36  # DIRECT_IO_ALLOW_MMAP
)
"""WRITEBACK_CACHE is left out, because with it the kernel ignores sizes that others have set. So is
ATOMIC_O_TRUNC, with which an open truncates before the kernel has checked that it may."""
FOPEN_DIRECT_IO, FOPEN_KEEP_CACHE, FOPEN_CACHE_DIR = 1, 1 << 1, 1 << 3
RENAME_NOREPLACE = 1
FALLOC_KEEP_SIZE, FALLOC_PUNCH_HOLE, FALLOC_ZERO_RANGE = 1, 2, 16
DIRECTORY_ENTRY_BYTES = 152
"""The size of one entry in a `readdirplus` reply, without its name, which is padded to 8 bytes."""
DEFERRED = object()
"""What a handler returns if it answers its request later."""

Stat = tuple[int, int, int, int, int, int, int, int, int, int, int]
EntryReply = tuple[Stat, float, float]
"""A file's attributes, and the seconds for which the kernel may cache them and the name."""

_NUMBERS: dict[type[BaseException], int] = {
    errors.NotFound: errno.ENOENT,
    errors.AlreadyExists: errno.EEXIST,
    errors.NotEmpty: errno.ENOTEMPTY,
    errors.IsADirectory: errno.EISDIR,
    errors.NotADirectory: errno.ENOTDIR,
    errors.PermissionDenied: errno.EACCES,
    errors.Unauthenticated: errno.EACCES,
    errors.QuotaExceeded: errno.EDQUOT,
    errors.StorageFull: errno.ENOSPC,
    errors.Unsupported: errno.EOPNOTSUPP,
    errors.InvalidArgument: errno.EINVAL,
}
_REASONS: dict[Reason | None, int] = {
    Reason.STALE: errno.ESTALE,
    Reason.TOO_LONG: errno.ENAMETOOLONG,
    Reason.NO_XATTR: errno.ENODATA,
    Reason.XATTRS_FULL: errno.ENOSPC,
    Reason.TOO_MANY_LINKS: errno.EMLINK,
    Reason.TOO_MANY_LOCKS: errno.ENOLCK,
}


def failure(number: int) -> OSError:
    """Returns the exception that answers a request with an error number."""
    return OSError(number, os.strerror(number))


def number_of(error: BaseException) -> int:
    """Returns the error number that a program gets for an exception."""
    if isinstance(error, OSError):
        return error.errno or errno.EIO
    if isinstance(error, errors.HoldfastError) and error.reason in _REASONS:
        return _REASONS[error.reason]
    return next((_NUMBERS[kind] for kind in type(error).__mro__ if kind in _NUMBERS), errno.EIO)


def is_stale(error: BaseException) -> bool:
    """Returns whether an error says that an inode is gone, or out of the mount's reach."""
    return number_of(error) == errno.ESTALE


def without_set_ids(mode: int) -> int:
    """Returns the mode after a write or a change of the owner, as Linux sets it."""
    return mode & ~(stat.S_ISUID | (stat.S_ISGID if mode & stat.S_IXGRP else 0))


def text_of(raw: bytes) -> str:
    """Decodes a name or a link's target. Volumes store them as UTF-8."""
    try:
        return raw.decode()
    except UnicodeDecodeError:
        raise failure(errno.EILSEQ) from None


def name_of(raw: bytes) -> str:
    """Decodes the name of a directory entry."""
    if len(raw) > NAME_BYTES_MAX:
        raise failure(errno.ENAMETOOLONG)
    return text_of(raw)


def is_showable(name: str) -> bool:
    """Returns whether a component of an S3 key can be the name of a directory entry."""
    is_valid = "\0" not in name and len(name.encode()) <= NAME_BYTES_MAX
    return is_valid and name not in ("", ".", "..") and not name.endswith(UNREACHABLE)
