"""Calls on many files at once."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Unpack

from holdfast._volumes.batcher import Outcome, checked, split_by_size
from holdfast._volumes.data.memory import Memory
from holdfast._volumes.data.reading import Layout, Reader, release_all
from holdfast._volumes.data.writing import Writer
from holdfast._volumes.operations import (
    Attributes,
    checked_path,
    checked_paths,
    converted,
    write_operation,
)
from holdfast._volumes.values import Entry, entry_of
from holdfast.errors import HoldfastError, InvalidArgument
from holdfast_kvstore.checks import check_integer
from holdfast_kvstore.objects.limits import BATCH_OPERATIONS_MAX
from holdfast_proto import namespace_pb2 as ns

_GROUP_BYTES = 64 << 20


class VolumeBatch:
    """`volume.batch`: calls on many files, which share Raft entries and calls to data nodes.

        entries = volume.batch.put({"a.txt": b"one", "b.txt": b"two"})
        one, two = volume.batch.get(["a.txt", "b.txt"])

    Each file succeeds or fails on its own. By default, the first failure is raised after all files
    were tried. With `return_exceptions`, a failure stands in the result in place of its value. An
    invalid argument is always raised.
    """

    def __init__(self, reader: Reader, writer: Writer) -> None:
        self._reader = reader
        self._writer = writer
        self._namespace = writer.namespace
        self._id = writer.volume.id

    def put(
        self,
        files: Mapping[str, Any] | Iterable[tuple[str, Any] | tuple[str, Any, Attributes]],
        *,
        if_absent: bool = False,
        return_exceptions: bool = False,
        **attributes: Unpack[Attributes],
    ) -> list[Any]:
        """Puts files from memory, in order, and returns their entries. See `Volume.put`.

        A file is (path, data), or (path, data, attributes) to override the shared `attributes`.
        """
        items, kind = [], ns.WriteOperation.PUT
        shared = write_operation(
            kind, self._id, "", if_absent, None, attributes
        ).SerializeToString()
        for file in files.items() if isinstance(files, Mapping) else files:
            if len(file) == 3:
                own = attributes | file[2]
                operation = write_operation(kind, self._id, file[0], if_absent, None, own)
            else:
                operation = ns.WriteOperation.FromString(shared)
                operation.path = checked_path(file[0])
            items.append((operation, file[1]))
        outcomes: list[Outcome] = []
        for group in _groups([_size_of(data) for _, data in items]):
            outcomes += self._writer.commit_all(items[group])
        return _finished(_entries(outcomes), return_exceptions)

    def get(
        self, paths: Iterable[str], *, bytes_max: int | None = None, return_exceptions: bool = False
    ) -> list[Any]:
        """Returns the bytes of each file. See `Volume.get`.

        A file that would take the total beyond `bytes_max` is not read, and fails with
        InvalidArgument.
        """
        files = self._reader.open_all(checked_paths(paths))
        if bytes_max is not None:
            check_integer("bytes_max", bytes_max, 0, 2**63 - 1)
            files = list(_within(files, bytes_max))
        sizes = [file.size if isinstance(file, Layout) else 0 for file in files]
        found: list[bytes | HoldfastError] = []
        try:
            for group in _groups(sizes):
                found += self._get_together(files[group])
        finally:
            release_all(files)
        return _finished(found, return_exceptions)

    def stat(self, paths: Iterable[str], *, return_exceptions: bool = False) -> list[Any]:
        """Returns the entry of each path. See `Volume.stat`."""
        operations = [
            ns.ReadOperation(kind=ns.ReadOperation.STAT, volume=self._id, path=path)
            for path in checked_paths(paths)
        ]
        return _finished(_entries(self._namespace.read_all(operations)), return_exceptions)

    def resolve(
        self, paths: Iterable[str], *, to_write: bool = False, return_exceptions: bool = False
    ) -> list[Any]:
        """Returns each path with its symbolic links resolved.

        The result need not exist. A link that leaves the volume or loops fails with NotFound. A
        link that leads outside the prefixes of the key that created it fails with PermissionDenied.
        With `to_write`, that key must also have had write access to the target.
        """
        paths, kind = checked_paths(paths), ns.ReadOperation.RESOLVE
        outcomes = self._namespace.read_all(
            [ns.ReadOperation(kind=kind, volume=self._id, path=p, to_write=to_write) for p in paths]
        )
        return _finished(converted(outcomes, lambda result: result.entry.path), return_exceptions)

    def copy(
        self, pairs: Iterable[tuple[str, str]], *, return_exceptions: bool = False
    ) -> list[Any]:
        """Copies each (source, path) in the volume, and returns its entry. See `Volume.copy`."""
        kind = ns.WriteOperation.COPY
        operations = [
            ns.WriteOperation(kind=kind, volume=self._id, source=source, path=path)
            for source, path in map(checked_paths, pairs)
        ]
        return _finished(_entries(self._namespace.write_all(operations)), return_exceptions)

    def delete(
        self, paths: Iterable[str], *, recursive: bool = False, return_exceptions: bool = False
    ) -> list[Any]:
        """Deletes each path, in order, and returns None for each. See `Volume.delete`."""
        kind = ns.WriteOperation.DELETE
        operations = [
            ns.WriteOperation(kind=kind, volume=self._id, path=path, recursive=bool(recursive))
            for path in checked_paths(paths)
        ]
        outcomes = self._namespace.write_all(operations)
        return _finished(converted(outcomes, lambda _: None), return_exceptions)

    def _get_together(self, files: Sequence[Layout | HoldfastError]) -> list[bytes | HoldfastError]:
        wanted = [(file, 0, file.size) for file in files if isinstance(file, Layout)]
        found = iter(self._reader.read_each(wanted))
        return [next(found) if isinstance(file, Layout) else file for file in files]


def _within(
    files: Iterable[Layout | HoldfastError], bytes_max: int
) -> Iterator[Layout | HoldfastError]:
    room = bytes_max
    for file in files:
        size = file.size if isinstance(file, Layout) else 0
        if size <= room:
            room -= size
            yield file
        else:
            yield InvalidArgument(
                f"the file's {size} bytes would take the batch beyond its limit of {bytes_max} "
                "bytes: read it in another call"
            )


def _size_of(data: Any) -> int:
    if type(data) is bytes:
        return len(data)
    with Memory(data) as memory:
        return len(memory.view)


def _groups(sizes: Sequence[int]) -> Iterator[slice]:
    """Splits files into groups of limited count and size, to bound the memory for copies."""
    return split_by_size(sizes, _GROUP_BYTES, BATCH_OPERATIONS_MAX)


def _entries(outcomes: list[Outcome]) -> list[Entry | HoldfastError]:
    return converted(outcomes, lambda result: entry_of(result.entry))


def _finished(outcomes: list[Any], return_exceptions: bool) -> list[Any]:
    return outcomes if return_exceptions else list(map(checked, outcomes))
