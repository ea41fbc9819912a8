"""Finds what is still to be copied from or to a bucket, whose objects' times cannot be set."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Literal

from holdfast.buckets import matches_etag, read_ahead
from holdfast.errors import HoldfastError
from holdfast_cli.files.bucket_store import BucketStore
from holdfast_cli.files.store import Item, Store
from holdfast_cli.files.sync import has_other_content, pairs

_COMPARISONS_AHEAD = 16
_PAIRS_PER_TASK = 16


def has_bucket(*stores: Store) -> bool:
    """Returns whether one of the stores is a bucket."""
    return any(isinstance(store, BucketStore) for store in stores)


def changed(
    source: Store, destination: Store, new_items: Iterator[Item], old_items: Iterator[Item]
) -> Iterator[tuple[Literal["copy"], Item]]:
    """Yields the source's entries that still have to be copied, when one end is a bucket."""

    def missing(group: list[tuple[Item, Item | None]]) -> list[Item]:
        return [new for new, old in group if not is_copied(source, destination, new, old)]

    both = ((new, old) for new, old in pairs(new_items, old_items) if new is not None)
    groups = iter(lambda: list(islice(both, _PAIRS_PER_TASK)), [])
    for items in read_ahead(missing, groups, _COMPARISONS_AHEAD):
        yield from (("copy", item) for item in items)


def is_copied(source: Store, destination: Store, new: Item, old: Item | None) -> bool:
    """Returns whether the destination's entry `old` matches the source's `new`. False if unsure."""
    if new.kind == "directory" and isinstance(destination, BucketStore):
        return True
    if old is None or (old.kind, old.size) != (new.kind, new.size):
        return False
    if new.kind == "directory":
        return new.mtime_ns is None or old.mtime_ns is not None
    with suppress(HoldfastError, OSError):
        if isinstance(destination, BucketStore):
            return new.mtime_ns == old.mtime_ns or (
                new.mtime_ns == destination.source_time_ns(old.path)
            )
        assert isinstance(source, BucketStore), "one end is a bucket"
        # The source's mtime in an object's metadata can survive a rewrite of the object. So trust
        # it only if the destination's content also matches the object's ETag.
        return not has_other_content(new, old) or (
            old.mtime_ns == source.source_time_ns(new.path)
            and matches_etag(new.etag, destination.read(old))
        )
    return False
