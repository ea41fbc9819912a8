"""Lists, verifies and restores the states of an export."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import ExitStack
from itertools import islice

from holdfast._cluster import Cluster
from holdfast._volumes.batcher import checked
from holdfast._volumes.data.writing import Stream
from holdfast._volumes.namespace import IS_IMPORT
from holdfast._volumes.objects.values import LifecycleRule
from holdfast._volumes.operations import configured
from holdfast._volumes.posix.values import FileRef, FileWrite
from holdfast._volumes.volume import Volume
from holdfast.errors import AlreadyExists, Corrupt, FailedPrecondition, HoldfastError, NotFound
from holdfast.exports._format import (
    SPECIAL_TYPES,
    Entry,
    Piece,
    State,
    attributes_of,
)
from holdfast.exports._policy import check_whole_access
from holdfast.exports._repository import Repository
from holdfast.exports._upload import PIECE_BYTES_MAX, REQUESTS_MAX
from holdfast_kvstore.objects.export_marks import UNFINISHED_IMPORT
from holdfast_kvstore.objects.names import check_volume_name
from holdfast_kvstore.objects.s3_attributes import ACL
from holdfast_kvstore.runtime.grouping import grouped
from holdfast_kvstore.security.audit import strictness
from holdfast_proto import namespace_pb2 as ns

_Kind = ns.WriteOperation
_BATCH_BYTES = REQUESTS_MAX * PIECE_BYTES_MAX
_ITEM_BYTES = 32 << 10
"""The overhead that each entry or piece adds to the size of a batch."""
_S3_ETAG = re.compile(r"[0-9a-f]{32}(-\d+)?")
"""Matches the S3 ETags, which an import keeps. Other ETags are counters, and are not kept because
the new volume could issue the same value for other content."""


def list_states(url: str, report: Callable[[str], None] = lambda _: None) -> list[State]:
    """Returns the kept states of an export whose records are intact, the oldest first.

    `report` is called with what is wrong with each of the others. Raises NotFound.
    """
    repository, states = Repository(url), list[State]()
    for number in reversed(_numbers(repository)):
        if not states or number in states[0].earlier:
            try:
                states.append(repository.state(number))
            except Corrupt as error:
                report(error.message)
    return states[::-1]


def verify_state(
    url: str,
    report: Callable[[str, str], None],
    *,
    number: int | None = None,
    progress: Callable[[int], None] = lambda _: None,
) -> State:
    """Verifies the checksums of all data of one state, and returns the state. It needs no cluster.

    Args:
        url: The export.
        report: Is called with the path of each damaged file, and what is wrong.
        number: The state; by default the newest.
        progress: Is called with the number of bytes read since its previous call.

    Raises:
        NotFound: The state is not kept.
        Corrupt: The state's record or one of its manifests is damaged.
    """
    repository = Repository(url)
    state = _chosen(repository, number)
    with ThreadPoolExecutor(REQUESTS_MAX) as pool:
        for batch in grouped(repository.entries(state), _BATCH_BYTES, _weight):
            contents = _fetch(repository, pool, batch, progress)
            for entry in batch:
                own = islice(contents, len(entry.get("data", ())))
                if damage := [it.message for it in own if isinstance(it, Corrupt)]:
                    report(entry["path"], damage[0])
    return state


def import_volume(
    cluster: Cluster,
    url: str,
    name: str,
    *,
    number: int | None = None,
    progress: Callable[[int], None] = lambda _: None,
) -> State:
    """Restores a state as a new volume, and returns the state. It resumes an interrupted import.

        import_volume(cluster, "s3://backups/datasets", "datasets")

    Args:
        cluster: Its key must be able to read, write, delete and manage the whole volume.
        url: The export.
        name: The new volume. One that was created and never written to is accepted as well.
        number: The state; by default the newest, or that of the interrupted import.
        progress: Is called with the number of bytes read since its previous call.

    Raises:
        AlreadyExists: The volume is in use.
        NotFound: The state is not kept.
        Corrupt: The export is damaged. The import stays unfinished.
    """
    check_volume_name("volume", name)
    repository, begun = Repository(url), _begun(cluster, name)
    if begun and not number and (number := int(begun.split()[0])) not in _numbers(repository):
        raise NotFound(
            f"volume {name!r} holds the unfinished import of state {number}, which "
            f"{repository.url} does not keep: delete the volume, and import again"
        )
    state = _chosen(repository, number)
    if begun not in ("", mark := f"{state.number} {state.checksum}"):
        raise AlreadyExists(
            f"volume {name!r} holds the unfinished import of another state: finish that, or delete "
            "the volume"
        )
    linked = {entry["inode"] for entry in repository.entries(state) if "links" in entry}
    volume = cluster.volume(name, create=True)
    check_whole_access(volume, "read", "write")
    if not begun:
        _begun(cluster, name)  # Check again, because reading the manifests took time.
        volume.objects.configure(properties={UNFINISHED_IMPORT: mark})
    with ThreadPoolExecutor(REQUESTS_MAX) as pool, ExitStack() as stack:
        stack.callback(IS_IMPORT.reset, IS_IMPORT.set(True))
        restore = _Restore(volume, linked, f".import-{state.checksum[:16]}")
        for batch in grouped(repository.entries(state), _BATCH_BYTES, _weight):
            steps = restore.plan(batch, is_resumed=bool(begun))
            contents = _fetch(repository, pool, steps, progress)
            restore.write(steps, map(_checked, contents))
    restore.finish(repository.entries(state))
    _apply_settings(volume, state)
    return state


def _numbers(repository: Repository) -> list[int]:
    if not (numbers := repository.numbers()):
        raise NotFound(f"{repository.url} holds no finished export")
    return numbers


def _chosen(repository: Repository, number: int | None) -> State:
    """Returns the state `number` or the newest, without reading others, which may be damaged."""
    numbers = _numbers(repository)
    if number is not None and number not in numbers:
        raise NotFound(
            f"{repository.url} does not keep state {number}, only {numbers[0]} to {numbers[-1]}"
        )
    return repository.state(number or numbers[-1])


def _begun(cluster: Cluster, name: str) -> str:
    """Returns the mark of a volume's unfinished import, or "". Raises if the volume is in use."""
    try:
        volume = cluster.volume(name)
    except NotFound:
        return ""
    mark, info = volume.objects.settings().properties.get(UNFINISHED_IMPORT, ""), volume.info()
    # Clones inherit no properties, so a mark is always the volume's own.
    if re.fullmatch(r"[0-9]{1,10} \w+", mark):
        return mark
    if info.files or info.snapshots or volume.changes_page(limit=1).changes:
        raise AlreadyExists(f"volume {name!r} already exists: import under another name")
    return ""


def _weight(entry: Entry) -> int:
    return _ITEM_BYTES + sum(int(piece["length"]) for piece in entry.get("data", ()))


def _fetch(
    repository: Repository, pool: Executor, entries: list[Entry], progress: Callable[[int], None]
) -> Iterator[bytes | Corrupt]:
    """Yields the content of each piece of the entries, in order and in bounded memory."""
    pieces = (piece for entry in entries for piece in entry.get("data", ()))
    for group in grouped(pieces, _BATCH_BYTES, lambda it: _ITEM_BYTES + it["length"]):
        by_object: dict[str, list[Piece]] = {}
        for piece in group:
            by_object.setdefault(piece["object"], []).append(piece)
        results = map(iter, pool.map(repository.read_pieces, by_object.values()))
        found = dict(zip(by_object, results, strict=True))
        progress(sum(piece["length"] for piece in group))
        yield from (next(found[piece["object"]]) for piece in group)


def _checked(content: bytes | Corrupt) -> bytes:
    if isinstance(content, Corrupt):
        raise Corrupt(
            f"{content.message}, so the import is unfinished: `--verify` names the files concerned"
        )
    return content


class _Restore:
    """Writes entries in path order. A file's mtime is set last, to mark the file as complete."""

    def __init__(self, volume: Volume, linked: set[int], temporary_name: str) -> None:
        self._volume, self._linked, self._temporary_name = volume, linked, temporary_name
        self._first_names: dict[str, str] = {}
        self._pending: list[tuple[ns.WriteOperation, bytes]] = []
        self._empty_parent = ""
        """The implicit directory that the next entry must create, or "" if there is none."""

    def plan(self, entries: list[Entry], *, is_resumed: bool) -> list[Entry]:
        """Returns the entries that are left to write. A file's second and later names become
        links."""
        steps = [self._as_link(entry) for entry in entries]
        if not is_resumed:
            return steps
        kind, volume = ns.ReadOperation.STAT, self._volume
        queries = [ns.ReadOperation(kind=kind, volume=volume._id, path=it["path"]) for it in steps]
        found = {
            (it.entry.path, it.entry.inode.size, it.entry.inode.mtime_ns)
            for it in volume._namespace.read_all(queries)
            if not isinstance(it, HoldfastError) and not it.entry.path.endswith("/")
        }
        return [it for it in steps if (it["path"], it["size"], it["mtime_ns"]) not in found]

    def _as_link(self, entry: Entry) -> Entry:
        if entry["inode"] not in self._linked:
            return entry
        # Compare more than the inode number, which can be stale in entries of earlier manifests.
        fields = ("inode", "type", "size", "etag", "mtime_ns", "mode", "uid", "gid", "link_limit")
        first = self._first_names.setdefault(repr([*map(entry.get, fields)]), entry["path"])
        return entry if first == entry["path"] else entry | {"source": first, "data": []}

    def write(self, entries: list[Entry], contents: Iterator[bytes]) -> None:
        """Creates the entries. `contents` yields the bytes of their pieces."""
        for entry in entries:
            pieces, kind = entry.get("data", ()), entry["type"]
            own = islice(contents, len(pieces))
            if "source" in entry:
                self._add(self._operation(_Kind.LINK, entry["path"], source=entry["source"]))
            elif kind == "symlink":
                self._add(self._with_attributes(_Kind.SYMLINK, entry))
            elif kind in SPECIAL_TYPES:
                self._add(self._with_attributes(_Kind.CREATE, entry))
            elif kind == "directory":
                self._write_directory(entry, own)
            elif sum(piece["length"] for piece in pieces) < entry["size"]:
                self._write_sparse(entry, own)
            else:
                self._write_whole(entry, own)
            self._empty_parent = entry["path"] if entry.get("implicit") else ""
        self._flush()

    def _write_directory(self, entry: Entry, contents: Iterator[bytes]) -> None:
        if entry.get("implicit") or not entry["path"]:
            return
        # Create the parents through a temporary file, because `mkdir` would make them explicit.
        temporaries = [self._empty_parent + self._temporary_name] if self._empty_parent else []
        for path in temporaries:
            self._add(self._operation(_Kind.PUT, path))
        self._add(self._with_attributes(_Kind.MKDIR, entry))
        for path in temporaries:
            self._add(self._operation(_Kind.DELETE, path))
        if "etag" in entry:
            self._write_whole(entry, contents)

    def _write_whole(self, entry: Entry, contents: Iterator[bytes]) -> None:
        operation = self._with_attributes(_Kind.PUT, entry)
        operation.as_object = entry["type"] == "directory"
        if entry["size"] <= PIECE_BYTES_MAX:
            self._add(operation, b"".join(contents))
            return
        self._flush()
        with Stream(self._volume._writer, operation, entry["size"]) as stream:
            for content in contents:
                stream.write(content)
            self._check_unfinished()
            stream.commit()

    def _write_sparse(self, entry: Entry, contents: Iterator[bytes]) -> None:
        operation = self._operation(_Kind.PUT, entry["path"])
        self._add(configured(operation, attributes={"mode": 0}))
        self._flush()
        posix, file = self._volume.posix, FileRef(entry["path"])
        writes = map(FileWrite, (piece["offset"] for piece in entry.get("data", ())), contents)
        for group in grouped(writes, PIECE_BYTES_MAX, lambda it: _ITEM_BYTES + len(it.data)):
            self._check_unfinished()
            posix.update(file, group).close()
        posix.update(file, size=entry["size"], **attributes_of(entry)).close()

    def finish(self, entries: Iterable[Entry]) -> None:
        """Sets the attributes of directories, whose times have changed with each new name."""
        count = 0
        for batch in grouped(entries, _BATCH_BYTES, lambda _: _ITEM_BYTES):
            for entry in batch:
                count += bool(entry["path"]) and not entry.get("implicit")
                if entry["type"] == "directory":
                    self._add(self._with_attributes(_Kind.SET_ATTRIBUTES, entry))
            self._flush()
        if (found := self._volume.info().files) < count:
            raise FailedPrecondition(
                f"volume {self._volume.name!r} has only {found} of {count} files, because some "
                "were deleted during the import: run it again"
            )

    def _operation(self, kind: _Kind.Kind.ValueType, path: str, source: str = "") -> _Kind:
        # The path is not checked, because S3 and mounts can make some that `Volume` refuses.
        return _Kind(kind=kind, volume=self._volume._id, path=path, source=source)

    def _with_attributes(self, kind: _Kind.Kind.ValueType, entry: Entry) -> _Kind:
        operation = self._operation(kind, entry["path"], entry.get("target", ""))
        if kind == _Kind.PUT and _S3_ETAG.fullmatch(entry.get("etag", "")):
            operation.etag = entry["etag"]
        if kind == _Kind.CREATE:
            operation.special = SPECIAL_TYPES[entry["type"]]
            operation.device = entry.get("device", 0)
        if "link_limit" in entry:
            operation.link_limit.CopyFrom(ns.LinkLimit(**entry["link_limit"]))
        return configured(operation, attributes=attributes_of(entry))  # type: ignore[arg-type]

    def _add(self, operation: _Kind, content: bytes = b"") -> None:
        self._pending.append((operation, content))

    def _check_unfinished(self) -> None:
        """Raises if another import has finished, since the volume may then be in use."""
        if not self._volume.info().is_importing:
            raise AlreadyExists(
                f"another import into volume {self._volume.name!r} has finished meanwhile"
            )

    def _flush(self) -> None:
        pending, self._pending = self._pending, []
        for group in grouped(pending, 256):
            self._check_unfinished()
            for outcome in self._volume._writer.commit_all(group):
                checked(outcome)


def _apply_settings(volume: Volume, state: State) -> None:
    """Applies the exported settings, which ends the import. Existing quotas are kept."""
    settings, info = state.settings, volume.info()
    volume.update(
        quota_bytes=info.quota_bytes or settings["quota_bytes"],
        quota_files=info.quota_files or settings["quota_files"],
        changes_kept=settings["changes_kept"],
        audit=max(info.audit, settings["audit"], key=strictness),
    )
    properties = settings["properties"] | {UNFINISHED_IMPORT: None}
    # As with a clone, a volume that is imported under another name does not get the ACL.
    if volume.name != state.volume:
        properties.pop(ACL, None)
    # Lifecycle rules are imported disabled, because they could delete the restored files at once.
    rules = [LifecycleRule(**rule | {"disabled": True}) for rule in settings["lifecycle"]]
    volume.objects.configure(
        versioning=None if settings["versioning"] == "off" else settings["versioning"],
        properties=properties,
        lifecycle=rules,
    )
