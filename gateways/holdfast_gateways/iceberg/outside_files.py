"""Finds what the key for a table must read outside the table's location."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

import structlog

from holdfast.errors import FailedPrecondition, InvalidArgument, NotFound, PermissionDenied
from holdfast_gateways.tables import TableState
from holdfast_gateways.tables.avro import FILE_BYTES_MAX, LocationReader
from holdfast_gateways.tables.properties import SOURCE_FOLDERS, may_have_outside_files
from holdfast_kvstore.objects.limits import DERIVED_READ_CHARACTERS_MAX, DERIVED_READS_MAX
from holdfast_kvstore.runtime.lru import LruCache

_LOG = structlog.get_logger("gateway")
_known: LruCache[tuple[object, ...], tuple[str, ...]] = LruCache(8192)
"""The outside paths to which a manifest or manifest list leads. A process serves one tenant."""


def outside_reads(state: TableState) -> list[str]:
    """Returns the table's source folders, and the other files that it names outside its location.

    If those files are too many for a key, it returns only the folders.
    """
    metadata = state.metadata
    named = (it.strip() for it in metadata.properties.get(SOURCE_FOLDERS, "").split(","))
    folders = sorted(set(filter(None, named)))
    if not (folders or may_have_outside_files(metadata)):
        return []
    search = _Search(state, folders)
    statistics = (*metadata.statistics, *metadata.partition_statistics)
    try:
        files = search.below([it.manifest_list for it in metadata.snapshots], depth=2)
        others = [state.metadata_location, *(it.statistics_path for it in statistics)]
        return [*_within_limits({*folders, *files, *search.below(others, depth=0)})]
    except FailedPrecondition as error:
        _LOG.warning(
            f"the key for a table does not read its outside files: set {SOURCE_FOLDERS}",
            location=metadata.location,
            reason=error.message,
        )
        return folders


class _Search:
    def __init__(self, state: TableState, folders: list[str]) -> None:
        self._io, self._reader = state.io, LocationReader()
        self._covered = (state.directory, *(it for it in folders if it.endswith("/")))

    def below(self, locations: Iterable[str], depth: int) -> tuple[str, ...]:
        """Returns the outside paths of files, and of what they name through `depth` levels."""
        found: set[str] = set()
        for location in locations:
            with suppress(InvalidArgument, NotFound, PermissionDenied):
                if not (path := self._io.path_of(location)).startswith(self._covered):
                    found.add(path)
                if depth:
                    found.update(self._named_in(path, depth))
        return _within_limits(found)

    def _named_in(self, path: str, depth: int) -> tuple[str, ...]:
        volume = self._io.volume
        name = volume.name, path, self._covered
        if (found := _known.get(name)) is None:
            content = volume.get(path, length=FILE_BYTES_MAX + 1)
            _known.put(name, found := self.below(self._reader.locations(content), depth - 1))
        return found


def _within_limits(paths: set[str]) -> tuple[str, ...]:
    if len(paths) > DERIVED_READS_MAX or sum(map(len, paths)) > DERIVED_READ_CHARACTERS_MAX:
        raise FailedPrecondition("they are too many")
    return tuple(sorted(paths))
