"""A digest of a checkpoint's weight files, independent of their location."""

from __future__ import annotations

import hashlib
import re
from collections import deque
from collections.abc import Sequence
from concurrent.futures import Future
from pathlib import Path
from threading import Thread

from holdfast.errors import NotFound

WEIGHT_SUFFIXES = (".safetensors", ".bin", ".pt", ".pth", ".gguf", ".npz")
_BLOB = re.compile(r"^[0-9a-f]{64}$")
_READ_BYTES = 8 << 20
_FILES_AT_ONCE = 4


def weights_digest(path: Path) -> str:
    """Returns the hexadecimal SHA-256 of the names and contents of the weight files in `path`.

    `path` is a folder or a file. Every file is read in full, except for links to blobs that are
    named by their SHA-256, as in a model hub's cache. Raises NotFound if there is no weight file,
    and OSError if one cannot be read.
    """
    files = _weight_files(path)
    if not files:
        raise NotFound(
            f"no weight file ({', '.join(WEIGHT_SUFFIXES)}) in {path}: set weights to the "
            "checkpoint's folder"
        )
    whole = hashlib.sha256()
    for file, digest in zip(files, _file_digests(files), strict=True):
        whole.update(f"{file.name}\0{digest}\n".encode())
    return whole.hexdigest()


def _weight_files(path: Path) -> Sequence[Path]:
    if path.is_file():
        return [path]
    found = [file for file in path.glob("*") if file.suffix in WEIGHT_SUFFIXES and file.is_file()]
    return sorted(found, key=lambda file: file.name)


def _file_digests(files: Sequence[Path]) -> Sequence[str]:
    """Hashes the files in parallel on daemon threads. An executor's threads would delay the
    process's exit until every file is read."""
    digests: list[Future[str]] = [Future() for _ in files]
    waiting = deque(zip(files, digests, strict=True))
    for number in range(min(len(files), _FILES_AT_ONCE)):
        name = f"holdfast-digest-{number}"
        Thread(target=_digest_waiting, args=(waiting,), name=name, daemon=True).start()
    try:
        return [digest.result() for digest in digests]
    finally:
        waiting.clear()  # After an error, skip the remaining files.


def _digest_waiting(waiting: deque[tuple[Path, Future[str]]]) -> None:
    while True:
        try:
            file, digest = waiting.popleft()
        except IndexError:
            return
        try:
            digest.set_result(_file_digest(file))
        except Exception as error:  # The future raises it in the calling thread.
            digest.set_exception(error)


def _file_digest(file: Path) -> str:
    blob = file.resolve().name
    if file.is_symlink() and _BLOB.match(blob):
        return blob
    digest = hashlib.sha256()
    buffer = memoryview(bytearray(_READ_BYTES))
    with file.open("rb", buffering=0) as stream:
        while count := stream.readinto(buffer):
            digest.update(buffer[:count])
    return digest.hexdigest()
