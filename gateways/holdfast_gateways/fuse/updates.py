"""Turns an open file's buffered changes into one update of the cluster's file."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

from holdfast import CachedPosix, EntryRef, FileStat, FileWrite, LockSession, PinnedFile
from holdfast.errors import NotFound
from holdfast_gateways.fuse.overlay import Changes

_STAGED_BYTES_MIN = 1 << 20
"""A range of at least this size is uploaded on its own. Smaller ones go with the commit."""


def prepare_update(
    posix: CachedPosix,
    path: str,
    changes: Changes,
    base: PinnedFile[FileStat] | None,
    fence: LockSession | None,
    staged: ExitStack,
) -> Callable[[EntryRef], PinnedFile[FileStat]]:
    """Uploads the large ranges, and returns a call that commits them at most once.

    With `base`, that call raises ConditionFailed if the ranges have changed since that version.
    """
    overlay, writes, is_applied = changes.overlay, [], False
    for each in overlay.ranges:
        data: Any = each.data
        if data is not None and len(data) >= _STAGED_BYTES_MIN:
            data = staged.enter_context(posix.stage(path, data))
        offset = None if changes.is_append else each.start
        writes.append(FileWrite(offset, data, each.end - each.start))

    def update(file: EntryRef) -> PinnedFile[FileStat]:
        nonlocal is_applied
        if is_applied:
            return posix.open(file)
        try:
            return posix.update(
                file,
                writes,
                kept_bytes=overlay.cut,
                size_min=0 if changes.is_append else overlay.end,
                session=fence,
                if_match=None if base is None else base.info.etag,
                ranges_id=b"" if base is None else base.ranges_id(overlay.spans()),
                ctime_ns=changes.ctime_ns,
                **changes.attributes,
            )
        except NotFound as error:
            is_applied = "applied" in error.details
            raise

    return update
