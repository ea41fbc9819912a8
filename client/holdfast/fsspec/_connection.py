"""The connection of one file system object in one process, and its errors as OSErrors."""

from __future__ import annotations

import contextlib
import errno
from collections.abc import Callable, Iterator
from typing import TypeVar

from holdfast import Cluster, NotFound, Volume, errors
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.lru import LruCache

_Result = TypeVar("_Result")
_VOLUMES_MAX = 1024
_NUMBERS: dict[type, int] = {
    errors.NotFound: errno.ENOENT,
    errors.AlreadyExists: errno.EEXIST,
    errors.PermissionDenied: errno.EACCES,
    errors.Unauthenticated: errno.EACCES,
    errors.IsADirectory: errno.EISDIR,
    errors.NotADirectory: errno.ENOTDIR,
    errors.NotEmpty: errno.ENOTEMPTY,
    errors.ConditionFailed: errno.ESTALE,
    errors.Expired: errno.ESTALE,
    errors.FailedPrecondition: errno.EPERM,
    errors.QuotaExceeded: errno.EDQUOT,
    errors.StorageFull: errno.ENOSPC,
    errors.InvalidArgument: errno.EINVAL,
    errors.DeadlineExceeded: errno.ETIMEDOUT,
    errors.HoldfastError: errno.EIO,
}


def os_error(error: errors.HoldfastError, path: str) -> OSError:
    """Converts a Holdfast error to the OSError with the matching errno."""
    number = next(_NUMBERS[kind] for kind in type(error).__mro__ if kind in _NUMBERS)
    return OSError(number, error.message, path)


@contextlib.contextmanager
def os_errors(path: str) -> Iterator[None]:
    """Raises the block's HoldfastError as an OSError, whose `__cause__` it becomes."""
    try:
        yield
    except errors.HoldfastError as error:
        raise os_error(error, path) from error


class Connection:
    """A cluster object and the volumes that were opened through it."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self._volumes: LruCache[str, Volume] = LruCache(_VOLUMES_MAX)

    def volume(self, name: str) -> Volume:
        if (volume := self._volumes.get(name)) is None:
            self._volumes.put(name, volume := self.cluster.volume(name))
        return volume

    def call(self, path: str, action: Callable[[Volume, str], _Result]) -> _Result:
        """Calls `action` with the volume of "volume/path" and the path in it. Raises OSError."""
        name, _, inner = path.partition("/")
        with os_errors(path):
            try:
                return action(self.volume(name), inner)
            except NotFound as error:
                if error.reason is not Reason.VOLUME_GONE:
                    raise
            self._volumes.clear()  # A new volume may have the name of the deleted one.
            return action(self.volume(name), inner)
