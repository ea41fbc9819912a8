"""Remembers parsed manifests, because parsing them takes longer than a small query."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from pyiceberg.manifest import ManifestFile
from pyiceberg.table.snapshots import Snapshot

from holdfast_kvstore.runtime.lru import LruCache

_ENTRY_BYTES = 16 << 10
"""About the memory of one entry, with the statistics of 20 columns."""
_parsed: LruCache[object, list[Any]] = LruCache(64 << 20)


def _once(io: Any, location: str, how: object, parse: Callable[[], list[Any]]) -> list[Any]:
    """Returns `parse()`. The file is opened with the caller's key even if its content is known."""
    with io.volume.pin(io.path_of(location)) as file:
        key = (file.content_id(), location, how)
    if (found := _parsed.get(key)) is None:
        _parsed.put(key, found := parse(), (len(found) + 1) * _ENTRY_BYTES)
    return found


class _Manifest(ManifestFile):
    """A manifest that is opened once, however many scans of one statement are planned with it."""

    _live: list[Any] | None = None

    def fetch_manifest_entry(self, io: Any, discard_deleted: bool = True) -> list[Any]:
        inherited = (self.added_snapshot_id, self.sequence_number, self.partition_spec_id)
        parse = partial(super().fetch_manifest_entry, io, discard_deleted)
        if discard_deleted and self._live is None:
            self._live = _once(io, self.manifest_path, inherited, parse)
        return self._live or [] if discard_deleted else parse()


def manifests_of(snapshot: Snapshot, io: Any) -> list[ManifestFile]:
    """Returns the manifests of a snapshot. Neither they nor their entries may be changed."""
    listed = _once(io, snapshot.manifest_list, (), partial(snapshot.manifests, io))
    return [_Manifest(*(it[at] for at in range(len(it)))) for it in listed]
