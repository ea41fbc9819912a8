"""Verifies the references and chunks of a volume."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from itertools import islice

from holdfast._volumes.data.memory import Memory
from holdfast._volumes.data.reading import Layout, Range, Reader, release_all
from holdfast._volumes.values import CheckReport, Entry, VolumeInfo
from holdfast.errors import Corrupt, HoldfastError, NotFound, Unavailable
from holdfast_kvstore.objects.limits import EXTENTS_MAX
from holdfast_proto import namespace_pb2 as ns

_FILES_AT_ONCE = 256
_BUFFER_BYTES = 32 << 20
_PROBLEMS_MAX = 1000


def check_volume(
    reader: Reader,
    listing: Callable[[], Iterator[Entry]],
    archived: Callable[[], Iterator[ns.NamedInode]],
    info: Callable[[], VolumeInfo],
    progress: Callable[[int, int], None] | None,
) -> CheckReport:
    """Checks the files, the archived versions of objects, and the usage that `info` reports."""
    before, entries, check = info(), listing(), _Check(reader)
    while group := list(islice(entries, _FILES_AT_ONCE)):
        check.add(group)
        if progress is not None:
            progress(check.files, check.checked_bytes)
    versions = archived()
    while page := list(islice(versions, _FILES_AT_ONCE)):
        check.add_versions(page)
    after = info()
    if before == after and not after.is_deleting:
        check.compare(after)
    return CheckReport(check.files, check.checked_bytes, check.problems, check.problem_count)


class _Check:
    def __init__(self, reader: Reader) -> None:
        self._reader = reader
        self._memory = Memory(bytearray(_BUFFER_BYTES))
        self._names: Counter[int] = Counter()
        self._linked: dict[int, Entry] = {}
        self._used_bytes = 0
        self.files = self.checked_bytes = self.problem_count = 0
        self.problems: list[tuple[str, str]] = []

    def add(self, entries: list[Entry]) -> None:
        queries = []
        for entry in entries:
            self.files += 1
            if entry.links > 1:
                self._names[entry.inode] += 1
                if self._linked.setdefault(entry.inode, entry) is not entry:
                    continue
            self._used_bytes += entry.size
            if entry.size and entry.kind != "symlink":
                queries.append(self._query(entry.path))
        self._verify(queries)

    def add_versions(self, versions: list[ns.NamedInode]) -> None:
        self.files += len(versions)
        self._used_bytes += sum(each.inode.size for each in versions)
        self._verify([self._query(each.path, each.inode.version) for each in versions])

    def _query(self, path: str, version: int | None = None) -> ns.ReadOperation:
        kind, volume = ns.ReadOperation.VERIFY, self._reader.volume_id
        return ns.ReadOperation(
            kind=kind, volume=volume, path=path, as_object=True, version=version
        )

    def _verify(self, queries: list[ns.ReadOperation]) -> None:
        ranges: list[Range] = []
        files = self._reader.open_each(queries)
        for query, file in zip(queries, files, strict=True):
            if isinstance(file, Layout):
                self.checked_bytes += file.size
                ranges += _stored_ranges(file)
                self._verify_rest(query, file)
            elif not isinstance(file, NotFound):  # NotFound means a concurrent delete.
                self._note(query.path, file)
        try:
            self._read(ranges)
        finally:
            release_all(files)

    def _verify_rest(self, query: ns.ReadOperation, file: Layout) -> None:
        """Verifies the file extents beyond the first `EXTENTS_MAX`, half of that many per call."""
        for first in range(EXTENTS_MAX, len(file.extents), EXTENTS_MAX // 2):
            part = file.extents[first : first + EXTENTS_MAX // 2]
            query.range.start, query.range.end = part[0].offset, part[-1].end
            (found,) = self._reader.open_each([query])
            if isinstance(found, Layout):
                found.release()
            elif not isinstance(found, NotFound):
                self._note(query.path, found)

    def compare(self, info: VolumeInfo) -> None:
        for inode, entry in self._linked.items():
            if (found := self._names[inode]) != entry.links:
                self._note(entry.path, Corrupt(f"it counts {entry.links} links, but has {found}"))
        if (self.files, self._used_bytes) != (info.files, info.used_bytes):
            problem = (
                f"the volume counts {info.files} files of {info.used_bytes} bytes, but holds "
                f"{self.files} files of {self._used_bytes} bytes"
            )
            self._note("", Corrupt(problem))

    def _read(self, ranges: list[Range]) -> None:
        group: list[Range] = []
        used = 0
        for each in ranges:
            if used + each.end - each.start > _BUFFER_BYTES:
                self._read_together(group)
                group, used = [], 0
            group.append(each._replace(target=used))
            used += each.end - each.start
        self._read_together(group)

    def _read_together(self, group: list[Range]) -> None:
        try:
            self._reader.read(group, self._memory)
        except (Corrupt, Unavailable) as error:
            if len(group) == 1:
                self._note(group[0].file.entry.path, error)
            elif isinstance(error, Unavailable):
                raise
            else:
                self._read_together(group[: len(group) // 2])
                self._read_together(group[len(group) // 2 :])

    def _note(self, path: str, error: HoldfastError) -> None:
        if self.problems and self.problems[-1][0] == path:
            return
        self.problem_count += 1
        if len(self.problems) < _PROBLEMS_MAX:
            self.problems.append((path, error.message))


def _stored_ranges(file: Layout) -> Iterator[Range]:
    """Yields the ranges of a file that hold data. Holes are skipped, because they can be huge."""
    for extent in file.extents:
        for start in range(extent.offset, extent.end, _BUFFER_BYTES):
            yield Range(file, start, min(extent.end, start + _BUFFER_BYTES), 0)
