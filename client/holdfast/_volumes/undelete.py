"""Brings back deleted files from the versions of a volume."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import compress, islice
from time import monotonic

from holdfast._volumes.namespace import Namespace
from holdfast._volumes.objects.listing import archived_versions
from holdfast._volumes.values import POLL_S
from holdfast.errors import (
    ConditionFailed,
    DeadlineExceeded,
    HoldfastError,
    InvalidArgument,
    NotFound,
)
from holdfast_kvstore.objects.limits import BATCH_OPERATIONS_MAX
from holdfast_kvstore.objects.names import shortened
from holdfast_kvstore.runtime.waiting import sleep
from holdfast_proto import namespace_pb2 as ns

_SWEEP_S_MAX = 600
Select = Callable[[Sequence[str]], Sequence[bool]]


def unix_ns(since: object) -> int:
    """Converts seconds to nanoseconds, rounded down to the cluster's millisecond resolution. Raises
    InvalidArgument."""
    if not isinstance(since, int | float) or not 0 <= since < 2**33:
        raise InvalidArgument(f"since is {since!r}, and must be a Unix time in seconds")
    return int(since * 1000) * 1_000_000


def wait_for_sweep(is_deleting: Callable[[], bool]) -> None:
    """Waits until the background sweep has turned the files of deleted trees into versions."""
    end_s = monotonic() + _SWEEP_S_MAX
    while is_deleting():
        if monotonic() > end_s:
            raise DeadlineExceeded(
                f"a deleted tree is still being archived after {_SWEEP_S_MAX} s: try again later"
            )
        sleep(POLL_S)


def undelete(
    namespace: Namespace, volume: int, path: str, since_ns: int | None, select: Select | None
) -> int:
    """Removes the delete markers at and below `path`, and returns the number of restored paths."""

    def markers() -> Iterator[ns.NamedInode]:
        below = path and path.removesuffix("/") + "/"
        for entry in archived_versions(namespace, volume, path):
            if entry.is_latest and (entry.path == path or entry.path.startswith(below)):
                yield entry

    if since_ns is None:
        since_ns = max((entry.inode.mtime_ns for entry in markers()), default=None)
    if since_ns is None:
        raise NotFound(f"no deleted file is kept at {shortened(path)}: that needs versioning")
    kind, restored = ns.WriteOperation.UNDELETE, 0
    operations = (
        ns.WriteOperation(
            kind=kind, volume=volume, path=entry.path, as_object=True, version=entry.inode.version
        )
        for entry in markers()
        if entry.inode.mtime_ns >= since_ns
    )
    while batch := list(islice(operations, BATCH_OPERATIONS_MAX)):
        if select is not None:
            batch = list(compress(batch, select([operation.path for operation in batch])))
        for outcome in namespace.write_all(batch):
            if not isinstance(outcome, HoldfastError):
                restored += outcome.HasField("entry")
            # ConditionFailed only means that the path was written meanwhile.
            elif not isinstance(outcome, ConditionFailed):
                raise outcome
    return restored
