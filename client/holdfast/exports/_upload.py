"""Reads the files of a snapshot, and stores their data for one state."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Executor, Future

from holdfast._volumes.batcher import checked
from holdfast._volumes.data.pinned import PinnedFile
from holdfast._volumes.data.reading import Layout, release_all
from holdfast._volumes.volume import Volume
from holdfast.errors import Corrupt, HoldfastError, NotFound
from holdfast.exports._format import Entry, Piece, State, entry_of, sha256
from holdfast.exports._repository import Repository, data_folder
from holdfast_kvstore.objects.names import shortened
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.grouping import grouped
from holdfast_proto import namespace_pb2 as ns

REQUESTS_MAX = 8
PIECE_BYTES_MAX = 8 << 20
"""Files are cut into pieces at multiples of this size, so an overwrite changes few pieces."""
_OWN_OBJECT_BYTES_MIN = 1 << 20
_PACK_BYTES = PIECE_BYTES_MAX - _OWN_OBJECT_BYTES_MIN
"""A pack (one object with many small pieces) ends at this size. It then needs no multipart upload,
whose parts a crash would leave behind."""
_OPENED_MAX = 256
_WAITING_BYTES_MAX = 4 << 20
_ENTRY_BYTES = 400
"""Roughly what an entry or a piece takes in a manifest."""


class Upload:
    """Uploads the data of one state. Objects are named by content, so none is sent twice.

    Args:
        repository: Where to store the data.
        number: The number of the new state.
        reusable: The previous state, whose objects may be referred to.
        pool: Runs the requests.
        progress: Is called with the bytes of each read.
    """

    def __init__(
        self,
        repository: Repository,
        number: int,
        reusable: State | None,
        pool: Executor,
        progress: Callable[[int], None],
    ) -> None:
        self._repository, self._reusable = repository, reusable
        self._pool, self._progress = pool, progress
        self._folder = data_folder(number)
        self.leftovers = repository.sizes(self._folder)
        """The objects that earlier attempts have sent, and that this one has not used yet."""
        self._stored = {(name[-64:], size): name for name, size in self.leftovers.items()}
        self._requests: deque[Future[object]] = deque()
        self._pack, self._packed = bytearray(), list[Piece]()
        self.sent_bytes = 0

    def reuse_nothing(self) -> None:
        """Makes this upload send all data again, because the stored objects may be damaged."""
        self._reusable, self._stored = None, {}

    def reuse_earlier_objects(self) -> None:
        """Indexes the previous state's objects for reuse. The time grows with the whole export."""
        if self._reusable is not None:
            used, self._reusable = self._repository.objects_of([self._reusable]), None
            sizes = self._repository.sizes("data/")
            self._stored |= {(it[-64:], size): it for it, size in sizes.items() if it in used}

    def entries(self, snapshot: Volume, paths: Iterable[str]) -> Iterator[Entry]:
        """Yields the entry of each path. All their data is stored when the iteration ends."""
        described = (
            it for some in grouped(paths, _OPENED_MAX) for it in self._read(snapshot, some)
        )
        for waiting in grouped(described, _WAITING_BYTES_MAX, lambda it: it[1]):
            self._close_pack()  # Pieces get their object's name only when the pack is closed.
            yield from (entry for entry, _ in waiting)
        while self._requests:
            self._requests.popleft().result()

    def _read(self, snapshot: Volume, paths: list[str]) -> list[tuple[Entry, int]]:
        """Returns each entry with an estimate of its size."""
        reader, kind = snapshot._reader, ns.ReadOperation.OPEN
        queries = [ns.ReadOperation(kind=kind, volume=snapshot._id, path=path) for path in paths]
        files, found = reader.open_each(queries), []
        wanted: list[tuple[Layout, int, int, list[Piece]]] = []
        try:
            for path, file in zip(paths, files, strict=True):
                if isinstance(file, HoldfastError) and not _is_absence(file):
                    raise file
                # If the file is missing, the open returns a directory of the same name, if any.
                if isinstance(file, HoldfastError) or file.entry.path != path:
                    found.append(({"path": path, "type": "deleted"}, _ENTRY_BYTES + len(path)))
                    continue
                entry, ranges = entry_of(file.entry), list(_cut(PinnedFile(reader, file, None)))
                wanted += [(file, *each, entry.setdefault("data", [])) for each in ranges]
                found.append((entry, file.entry.ByteSize() + _ENTRY_BYTES * (1 + len(ranges))))
            for group in grouped(wanted, 2 * PIECE_BYTES_MAX, lambda it: it[2] - it[1]):
                contents = reader.read_each([it[:3] for it in group])
                for (file, start, _, pieces), data in zip(group, contents, strict=True):
                    if isinstance(data, Corrupt):
                        raise Corrupt(f"cannot export {shortened(file.entry.path)}: {data.message}")
                    pieces.append(self._add(start, checked(data)))
                self._progress(sum(end - start for _, start, end, _ in group))
        finally:
            release_all(files)
        return found

    def _add(self, offset: int, data: bytes) -> Piece:
        checksum = sha256(data)
        piece: Piece = {"offset": offset, "length": len(data), "sha256": checksum}
        if len(data) >= _OWN_OBJECT_BYTES_MIN:
            return piece | {"object": self._store(data, checksum), "object_offset": 0}
        piece |= {"object": "", "object_offset": len(self._pack)}
        self._pack += data
        self._packed.append(piece)
        if len(self._pack) >= _PACK_BYTES:
            self._close_pack()
        return piece

    def _close_pack(self) -> None:
        if self._packed:
            name = self._store(data := bytes(self._pack), sha256(data))
            for piece in self._packed:
                piece["object"] = name
            self._pack, self._packed = bytearray(), []

    def _store(self, data: bytes, checksum: str) -> str:
        """Starts the upload of data unless it is stored already, and returns the object's name."""
        # Data that looks new may be stored already, as after a rename or an append. Beyond this
        # amount, indexing the old objects to find such data costs less than sending it again.
        if self._reusable and self.sent_bytes + len(data) > 1000 * self._reusable.files:
            self.reuse_earlier_objects()
        if (name := self._stored.get((checksum, len(data)))) is None:
            name = self._stored[checksum, len(data)] = self._folder + checksum
            if len(self._requests) >= REQUESTS_MAX:
                self._requests.popleft().result()
            self._requests.append(self._pool.submit(self._repository.bucket.put, name, data))
            self.sent_bytes += len(data)
        self.leftovers.pop(name, None)
        return name


def _is_absence(error: HoldfastError) -> bool:
    """Returns whether an error says that a path is missing, and not the whole snapshot."""
    is_volume_missing = error.reason in (Reason.VOLUME_GONE, Reason.NO_VOLUME)
    return isinstance(error, NotFound) and not is_volume_missing


def _cut(file: PinnedFile[None]) -> Iterator[tuple[int, int]]:
    for start, end in file.stored_ranges():
        for cut in range(start - start % PIECE_BYTES_MAX, end, PIECE_BYTES_MAX):
            yield max(start, cut), min(end, cut + PIECE_BYTES_MAX)
