"""The file system through which DuckDB reads a call's files, and what it shares with spilling."""

from __future__ import annotations

import hashlib
from collections import deque
from collections.abc import Callable
from datetime import UTC, datetime
from threading import get_ident
from typing import Protocol

from fsspec import AbstractFileSystem


class FileSystem(AbstractFileSystem):  # type: ignore[misc]
    """A file system whose paths are plain keys. None of them reaches the operating system."""

    cachable = False

    def _strip_protocol(self, path: str) -> str:
        return path

    def unstrip_protocol(self, name: str) -> str:
        return name

    def glob(self, path: str, *_: object, **options: object) -> list[str]:
        return [path]

    def modified(self, path: str) -> datetime:
        return datetime.fromtimestamp(0, UTC)


class Handle:
    """A file with random access. DuckDB's threads share a handle, and each seeks before every read
    or write, so each has a position of its own."""

    def __init__(self, read: Callable[[int, int], bytes], write: Callable[..., int] | None) -> None:
        self._read, self._write = read, write
        self._positions: dict[int, int] = {}

    def seek(self, offset: int) -> None:
        self._positions[get_ident()] = offset

    def read(self, length: int) -> bytes:
        return self._read(self._positions.pop(get_ident()), length)

    def write(self, data: bytes) -> int:
        assert self._write is not None
        return self._write(self._positions.pop(get_ident()), data)

    def flush(self) -> None:
        """Does nothing, because no write is buffered."""

    def close(self) -> None:
        self._positions.clear()


class Input(Protocol):
    """A file that a call has opened with its caller's key."""

    url: str
    version: tuple[str, str]
    size: int

    def read(self, start: int, length: int) -> bytes: ...


class InputFiles(FileSystem):
    """The files of the running call. A worker's next call may have another key, and sees none."""

    protocol = "input"

    def __init__(self) -> None:
        super().__init__()
        self.files: dict[str, Input] = {}
        self.recent: deque[Input] = deque(maxlen=1024)
        """The files opened last. DuckDB's error for a damaged page names no file."""

    def add(self, file: Input) -> str:
        """Returns the file's path. DuckDB caches footers by path, so it names one version."""
        path = f"input://{hashlib.sha256(repr(file.version).encode()).hexdigest()}/{file.url}"
        self.files[path] = file
        return path

    def info(self, path: str, **options: object) -> dict[str, object]:
        if path not in self.files:
            raise FileNotFoundError(path)
        return {"name": path, "size": self.files[path].size, "type": "file"}

    def open(self, path: str, mode: str = "rb", **options: object) -> Handle:
        if path not in self.files or mode != "rb":
            raise FileNotFoundError(path)
        self.recent.append(self.files[path])
        return Handle(self.files[path].read, None)
