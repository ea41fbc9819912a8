"""Lets DataFusion's own Parquet reader read the files that a call has opened.

DataFusion cannot use an object store that is written in Python. So it gets a local directory with
an empty, sparse stand-in of the right size for each file. `holdfast_native` intercepts the reads of
those stand-ins, and passes them to `InputFiles.read`.
"""

from __future__ import annotations

import re
import secrets
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Protocol

from datafusion.object_store import LocalFileSystem

BUCKET = "files"
FILE_NAME = re.compile(r"(?:(?:s3:/)?/\S*?)?([0-9a-f]{32})/(\d+)\.parquet")
_READ_BYTES_MAX = 8 << 20


class Readable(Protocol):
    """An open file."""

    size: int

    def pieces(self, start: int, end: int) -> list[memoryview]:
        """Returns the bytes from `start` to `end`, in one or more pieces."""


class InputFiles:
    """Manages the sparse stand-in files in the directory `root`, which it creates."""

    def __init__(self, root: Path) -> None:
        root.mkdir()
        self._root, self.store = root, LocalFileSystem(str(root))
        self._directories: dict[str, Sequence[Readable]] = {}

    @contextmanager
    def directory(self, files: Sequence[Readable]) -> Iterator[str]:
        """Yields the name of a directory that holds the files."""
        name = secrets.token_hex(16)
        self._directories[name], folder = files, self._root / name
        try:
            folder.mkdir()
            for number, file in enumerate(files):
                with (folder / f"{number:06}.parquet").open("wb", buffering=0) as stand_in:
                    stand_in.truncate(file.size)
            yield name
        finally:
            del self._directories[name]
            shutil.rmtree(folder, ignore_errors=True)

    def read(self, path: str, start: int, end: int) -> list[memoryview]:
        """Reads up to 8 MiB of a range. The file reports any error to its call's scope."""
        name, _, number = path.removesuffix(".parquet").partition("/")
        file = self._directories[name][int(number)]
        return file.pieces(start, min(end, start + _READ_BYTES_MAX))
