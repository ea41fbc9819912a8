"""The objects below the URL of an export.

There are no locks. Three rules keep concurrent and delayed exports from doing damage:

- State N+1 is committed by creating its file, which succeeds for only one export.
- It refers only to objects that state N refers to, and to new ones with N+1 in their names.
- After state N, only objects with numbers up to N are deleted, and only if no state that N keeps
  refers to them. By the second rule no later state can refer to them either, however late the
  deletion happens.
"""

from __future__ import annotations

import gzip
import heapq
import json
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import Any

from holdfast._buckets.bucket import open_bucket
from holdfast._buckets.read_ahead import read_ahead
from holdfast._buckets.urls import split_bucket_url
from holdfast.errors import (
    AlreadyExists,
    Corrupt,
    FailedPrecondition,
    HoldfastError,
    NotFound,
    Unsupported,
)
from holdfast.exports._format import Entry, Piece, State, decode_state, sha256
from holdfast_kvstore.runtime.grouping import grouped

_PART_BYTES = 4 << 20
"""The size of one part of a manifest, before compression."""
_CHECKS_AHEAD = 8
_STATE = re.compile(r"states/(\d{10})\.json")
_OBJECT = re.compile(r"(?:data|manifests)/(\d{10})/([0-9a-f]{64})(?:\.jsonl\.gz)?")
_README = "README.txt"
_README_TEXT = b"""This is an export of a Holdfast volume. Do not change or delete anything in it.

`holdfast volume import URL NAME` restores it. Without Holdfast: the last file in states/ names
manifests, which are compressed JSON lines. The last line with a file's path lists the ranges of
the objects in data/ that hold its bytes. See docs/reference/formats.md of Holdfast.
"""


def check_url(url: str) -> None:
    """Raises InvalidArgument unless `url` has the form of a folder in another object store."""
    split_bucket_url(url)


def data_folder(number: int) -> str:
    """Returns the prefix of the data that is sent for a state."""
    return f"data/{number:010}/"


def _state_name(number: int) -> str:
    return f"states/{number:010}.json"


def _make_private_folder(folder: Path) -> None:
    """Creates a folder with mode 0700. Its parent must exist, which detects an unmounted disk."""
    try:
        folder.mkdir(0o700, exist_ok=True)
    except OSError as error:
        raise FailedPrecondition(
            f"cannot create {folder} ({error.strerror}): mount its disk, or create the folder"
        ) from None
    with suppress(OSError):  # The folder may be another user's, or its file system has no modes.
        folder.chmod(0o700)


class Repository:
    """Reads and writes one export. Whatever it returns has matched its checksum. Thread-safe."""

    def __init__(self, url: str) -> None:
        self.bucket = open_bucket(url)
        self.url = url.rstrip("/")

    def sizes(self, prefix: str) -> dict[str, int]:
        """Returns the size of each object in a folder, by name."""
        return {it.key: it.size for it in self.bucket.list(prefix)}

    def _get(self, name: str, start: int = 0, end: int | None = None) -> bytes:
        try:
            return self.bucket.read(name, start, end)
        except NotFound:
            raise Corrupt(f"{self.url}/{name} is missing") from None
        except HoldfastError as error:
            # A store refuses a range that starts past the object's end, so check for truncation.
            if end and not error.retryable and self.bucket.head(name).size < end:
                raise Corrupt(f"{self.url}/{name} is truncated") from None
            raise

    # ------------------------------------------------------------------------ states

    def numbers(self) -> list[int]:
        """Returns the numbers of the files in states/, in ascending order."""
        return sorted(int(it[1]) for it in map(_STATE.fullmatch, self.sizes("states/")) if it)

    def newest(self) -> State | None:
        """Returns the newest state, which lists the other kept states, or None if there is none."""
        numbers = self.numbers()
        return self.state(numbers[-1]) if numbers else None

    def state(self, number: int) -> State:
        """Returns a state that should exist. Raises Corrupt."""
        name = _state_name(number)
        state = decode_state(self._get(name), f"{self.url}/{name}")
        if state.number != number:
            raise Corrupt(f"{self.url}/{name} was renamed: it holds state {state.number}")
        return state

    def begin(self) -> None:
        """Prepares the URL for its first state. Raises if it is in use, or cannot be relied on."""
        for found in self.bucket.list(""):
            own = _OBJECT.fullmatch(found.key)
            if found.key != _README and not (own and int(own[1]) == 1):
                raise FailedPrecondition(
                    f"{self.url} has no exported state, but is not empty (it has {found.key!r}): "
                    "export to an empty folder"
                )
        if self.url.startswith("file://"):
            _make_private_folder(Path(self.url.removeprefix("file://")))
        if self._create(_README, _README_TEXT) and self._create(_README, _README_TEXT):
            self.bucket.delete([_README])
            raise Unsupported(f"{self.url} ignores conditional writes, which exports rely on")

    def _create(self, name: str, content: bytes) -> bool:
        try:
            self.bucket.put(name, content, if_absent=True)
        except AlreadyExists:
            return False
        return True

    def commit(self, state: State) -> None:
        """Makes `state` the newest. Raises FailedPrecondition if another export was first."""
        self._create(_state_name(state.number), state.encode())
        # The put's result does not tell who won, so read the newest state back. A retried put can
        # fail on its own file, and a late put can succeed under a number that was pruned.
        if (newest := self.newest()) is None or newest.checksum != state.checksum:
            raise FailedPrecondition(
                f"another export to {self.url} has finished meanwhile: run this one again"
            )

    def prune(self, newest: State) -> None:
        """Deletes the states that `newest` does not keep, and sweeps unused objects when due."""
        kept = [*newest.earlier, newest.number]
        dropped = [it for it in self.numbers() if it < newest.number and it not in kept]
        try:
            # Sweep only when a dropped state predates the full export that the oldest kept state
            # builds on, because that is when most objects become unused.
            sweeps = bool(dropped) and dropped[0] < self.state(kept[0]).last_full
            used = self.objects_of(map(self.state, kept)) if sweeps else set()
        except Corrupt:
            return  # It is unknown which objects a damaged state uses, so wait until it is dropped.
        if sweeps:
            for folder in ("data/", "manifests/"):
                found = (_OBJECT.fullmatch(it.key) for it in self.bucket.list(folder))
                old = (it[0] for it in found if it and int(it[1]) <= newest.number)
                self.bucket.delete([name for name in old if name not in used])
        # Delete the states last, so that the next export repeats an interrupted sweep.
        self.bucket.delete(map(_state_name, dropped))

    # ------------------------------------------------------------------------ manifests

    def write_manifest(self, number: int, entries: Iterable[Entry]) -> dict[str, Any]:
        """Stores entries, which are in the order of their paths, for the state `number`."""
        encode = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode
        parts, count = [], 0
        for lines in grouped((f"{encode(entry)}\n" for entry in entries), _PART_BYTES, len):
            content = gzip.compress("".join(lines).encode(), 3, mtime=0)
            parts.append(f"manifests/{number:010}/{sha256(content)}.jsonl.gz")
            self.bucket.put(parts[-1], content)
            count += len(lines)
        return {"entries": count, "parts": parts}

    def check_manifests(self, state: State) -> None:
        """Raises Corrupt if a manifest that the next state would inherit is missing."""
        parts = (part for it in state.manifests for part in it["parts"])
        try:
            list(read_ahead(self.bucket.head, parts, _CHECKS_AHEAD))
        except NotFound as error:
            raise Corrupt(
                f"state {state.number} is damaged ({error.message}): remove any rule that expires "
                "objects there, and export with --full"
            ) from None

    def _lines(self, parts: Iterable[str]) -> Iterator[Entry]:
        for name in parts:
            content = self._get(name)
            if not name.endswith(f"/{sha256(content)}.jsonl.gz"):
                raise Corrupt(f"{self.url}/{name} is damaged or was edited")
            yield from map(json.loads, gzip.decompress(content).splitlines())

    def merged(self, manifests: Sequence[dict[str, Any]]) -> Iterator[Entry]:
        """Yields the latest entry of each path in order, also if it marks a deletion."""
        path_of = itemgetter("path")
        lines = heapq.merge(*(self._lines(it["parts"]) for it in manifests[::-1]), key=path_of)
        return (next(same) for _, same in groupby(lines, path_of))

    def entries(self, state: State) -> Iterator[Entry]:
        """Yields the entries of a state, sorted by path."""
        return (entry for entry in self.merged(state.manifests) if entry["type"] != "deleted")

    def objects_of(self, states: Iterable[State]) -> set[str]:
        """Returns the names of the manifests and data that the states refer to."""
        parts = {part for state in states for it in state.manifests for part in it["parts"]}
        pieces = (piece for entry in self._lines(parts) for piece in entry.get("data", ()))
        return parts | {piece["object"] for piece in pieces}

    # ------------------------------------------------------------------------ data

    def read_pieces(self, pieces: Sequence[Piece]) -> list[bytes | Corrupt]:
        """Reads pieces of one object with one request. Returns the bytes or the error of each."""
        name, start = pieces[0]["object"], min(it["object_offset"] for it in pieces)
        end = max(it["object_offset"] + it["length"] for it in pieces)
        try:
            content = self._get(name, start, end)
        except Corrupt as error:
            return [error] * len(pieces)
        found: list[bytes | Corrupt] = []
        for piece in pieces:
            data = content[(at := piece["object_offset"] - start) : at + piece["length"]]
            is_whole = sha256(data) == piece["sha256"]
            found.append(data if is_whole else Corrupt(f"{self.url}/{name} is damaged"))
        return found
