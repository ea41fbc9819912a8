"""Fills this site's cache with files of a volume whose home is elsewhere."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from threading import Event
from time import monotonic

from holdfast._volumes.data.reading import Layout, Reader, release_all
from holdfast._volumes.namespace import Namespace
from holdfast._volumes.sites.home import Home, home_of
from holdfast._volumes.values import Entry
from holdfast.errors import HoldfastError, NotFound
from holdfast_kvstore.objects.slices import CHUNK_BYTES
from holdfast_kvstore.reasons import Reason
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb

_FILES_AT_ONCE = 256
_JOB_BYTES_MAX = 8 << 20
_JOBS_IN_FLIGHT = 8
_JOBS_PER_S = 8
"""With a bandwidth limit, jobs are sized so that about this many run per second."""


@dataclass(frozen=True, slots=True)
class PrefetchReport:
    """The outcome of `Volume.prefetch`."""

    files: int
    nbytes: int
    """The total size of the files."""
    fetched_bytes: int
    """The bytes that were not yet cached, and came from the home site."""


class Prefetch:
    """One run of `Volume.prefetch`. Only bytes from the home site count against `bytes_per_s`."""

    def __init__(
        self,
        namespace: Namespace,
        reader: Reader,
        bytes_per_s: int | None,
        progress: Callable[[int, int], None] | None,
    ) -> None:
        self._namespace, self._reader = namespace, reader
        self._bytes_per_s, self._progress = bytes_per_s, progress
        self._job_bytes = min(_JOB_BYTES_MAX, (bytes_per_s or 1 << 40) // _JOBS_PER_S)
        self._jobs: deque[tuple[Callable[[], int], int]] = deque()
        self._files = self._nbytes = self._fetched = self._page_bytes = 0
        self._paid_until_s = monotonic()

    def run(self, entries: Iterator[Entry]) -> PrefetchReport:
        """Fetches the files among `entries`, and skips any that is deleted meanwhile."""
        paths = (entry.path for entry in entries if entry.kind == "file")
        while page := list(islice(paths, _FILES_AT_ONCE)):
            files = self._open(page)
            try:
                self._fetch([file for file in files if isinstance(file, Layout)])
            finally:
                release_all(files)
        return PrefetchReport(self._files, self._nbytes, self._fetched)

    def _open(self, paths: list[str]) -> list[Layout | HoldfastError]:
        """Opens files. It also makes the other lookups that readers will make later, so that the
        site's gateway caches their results."""
        kinds, volume = ns.ReadOperation, self._reader.volume_id

        def queries(
            kind: ns.ReadOperation.Kind.ValueType, as_object: bool
        ) -> list[ns.ReadOperation]:
            return [kinds(kind=kind, volume=volume, path=p, as_object=as_object) for p in paths]

        others = queries(kinds.OPEN, False) + queries(kinds.STAT, False) + queries(kinds.STAT, True)
        of_s3 = queries(kinds.OPEN, True) + queries(kinds.STAT, True)
        for query in of_s3:
            query.follow_links = True
        self._namespace.read_all(others + of_s3)
        files = self._reader.open_each(queries(kinds.OPEN, True))
        for file in files:
            if isinstance(file, HoldfastError) and (
                not isinstance(file, NotFound) or file.reason is Reason.VOLUME_GONE
            ):
                release_all(files)
                raise file
        return files

    def _fetch(self, files: list[Layout]) -> None:
        self._page_bytes, size = 0, sum(file.size for file in files)
        home = next((home_of(file.lease) for file in files if file.lease), None)
        if home is not None and not home.location.is_local:
            for chunks in _groups(files, self._job_bytes):
                self._start(home, chunks, size)
            while self._jobs:
                self._finish_oldest(size)
        self._files += len(files)
        self._nbytes += size
        self._report(0)

    def _start(self, home: Home, chunks: pb.Chunks, page_size: int) -> None:
        nbytes = len(chunks.keys) * CHUNK_BYTES[chunks.size_class]
        while self._jobs and (
            len(self._jobs) >= _JOBS_IN_FLIGHT or self._paid_until_s > monotonic()
        ):
            self._finish_oldest(page_size)
        if self._bytes_per_s:
            Event().wait(self._paid_until_s - monotonic())
            # Carry over up to 0.5 s of unused bandwidth, to make up for time lost in round trips.
            self._paid_until_s = (
                max(self._paid_until_s, monotonic() - 0.5) + nbytes / self._bytes_per_s
            )
        self._jobs.append((home.start(pb.SiteCall(fetch=chunks)), nbytes))

    def _finish_oldest(self, page_size: int) -> None:
        finish, nbytes = self._jobs.popleft()
        fetched = finish()
        self._fetched += fetched
        self._page_bytes += nbytes
        if self._bytes_per_s:
            self._paid_until_s -= (nbytes - fetched) / self._bytes_per_s
        self._report(min(self._page_bytes, page_size))

    def _report(self, partial_bytes: int) -> None:
        if self._progress is not None:
            self._progress(self._files, self._nbytes + partial_bytes)


def _groups(files: Iterable[Layout], nbytes_max: int) -> Iterator[pb.Chunks]:
    """Yields the chunks of files, by size class, in groups of about `nbytes_max`."""
    gathered: dict[int, dict[bytes, None]] = defaultdict(dict)
    for extent in (extent for file in files for extent in file.extents):
        size_class, keys = extent.size_class, gathered[extent.size_class]
        for key in extent.chunk_keys():
            keys[key] = None
            if len(keys) * CHUNK_BYTES[size_class] >= nbytes_max:
                yield pb.Chunks(size_class=size_class, keys=list(keys))
                keys.clear()
    for size_class, keys in gathered.items():
        if keys:
            yield pb.Chunks(size_class=size_class, keys=list(keys))
