"""The checkpoints in a store's folder: the newest one, and the one that is being received."""

from __future__ import annotations

import hashlib
import os
import shutil
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

import structlog
from google.protobuf.message import DecodeError

from holdfast_kvstore.errors import Corrupt, NotFound, Unavailable
from holdfast_kvstore.runtime.files import sync
from holdfast_metanode.store.copies import describe, sha256_of
from holdfast_metanode.store.interface import EXPORTED, PIECE_BYTES, Checkpoint
from holdfast_metanode.store.rows import DamageError

_LOG = structlog.get_logger("store")
_CHECKPOINT = "checkpoint-"
_DOWNLOAD = "download-"
_TRASH = "trash-"
_PARTIAL = ".partial"
SHA256 = "SHA256"


class Checkpoints:
    """Manages the checkpoint files. It is thread-safe, but calls of `publish` must not overlap."""

    def __init__(self, folder: Path, secret: bytes) -> None:
        self._folder = folder
        self._secret = secret
        for leftover in folder.glob(f"*{_PARTIAL}"):
            shutil.rmtree(leftover, ignore_errors=True)
        found = sorted(int(path.name.removeprefix(_CHECKPOINT)) for path in self._all())
        self.index = found[-1] if found else None
        """The index of the newest checkpoint, even if it is damaged."""
        self.newest: Checkpoint | None = None
        """The newest checkpoint, unless it is damaged."""
        if found:
            self._drop_older()
            with suppress(DamageError, DecodeError, FileNotFoundError):
                if (sha256 := sha256_of(self.path, secret)) == (self.path / SHA256).read_bytes():
                    checkpoint = describe(self.path, secret, sha256)[0]
                    self.newest = checkpoint if checkpoint.index == self.index else None

    @property
    def path(self) -> Path:
        return self._folder / f"{_CHECKPOINT}{self.index}"

    def check(self) -> None:
        """Verifies the newest checkpoint, and stops offering it if it is damaged."""
        newest = self.newest
        with suppress(OSError):
            if newest is None or sha256_of(self.path, self._secret) == newest.sha256:
                return
        self._give_up(newest)

    def _give_up(self, checkpoint: Checkpoint | None) -> None:
        if checkpoint is not None and self.newest is checkpoint:
            _LOG.warning("a checkpoint is damaged and will be replaced", index=checkpoint.index)
            self.newest = None

    def publish(self, folder: Path, checkpoint: Checkpoint) -> Checkpoint:
        """Makes a sealed folder the newest checkpoint, drops older ones, and returns the newest.

        If a checkpoint of the same or a later index exists, that one is returned instead. This
        happens when one was installed meanwhile, or when nothing was applied since the last one.
        """
        if self.index is None or self.index < checkpoint.index:
            folder.rename(self._folder / f"{_CHECKPOINT}{checkpoint.index}")
            sync(self._folder)
            self.index, self.newest = checkpoint.index, checkpoint
            self._drop_older()
        elif self.newest is None and self.index == checkpoint.index:
            # Replace the damaged checkpoint in place. A crash in between only leaves it damaged.
            for name in (EXPORTED, SHA256):
                (folder / name).replace(self.path / name)
            sync(self.path)
            self.newest = checkpoint
        self.discard(folder)
        if (newest := self.newest) is None:
            raise Unavailable("a later checkpoint was installed meanwhile: try again")
        return newest

    def _all(self) -> list[Path]:
        return list(self._folder.glob(f"{_CHECKPOINT}*"))

    def _drop_older(self) -> None:
        assert self.index is not None
        for path in self._all():
            if path != self.path:
                self.discard(path)
        for path in self._folder.glob(f"{_DOWNLOAD}*"):
            if int(path.name.split("-")[1]) <= self.index:
                self.discard(path)

    # ------------------------------------------------------------------------ transfers

    def pieces(self, index: int, offset: int) -> Iterator[bytes]:
        checkpoint = self.newest
        if checkpoint is not None and checkpoint.index == index:
            with suppress(FileNotFoundError):
                # Open the file now, so that it stays readable if the checkpoint is replaced.
                file = (self._folder / f"{_CHECKPOINT}{index}" / EXPORTED).open("rb")
                return self._read(file, checkpoint, offset)
        raise NotFound(f"this member has no checkpoint at index {index}: request a newer one")

    def _read(self, file: BinaryIO, checkpoint: Checkpoint, offset: int) -> Iterator[bytes]:
        """Yields the file's pieces. Only a read from offset 0 can verify the hash here."""
        digest = hashlib.sha256(self._secret)
        with file:
            file.seek(offset)
            while piece := file.read(PIECE_BYTES):
                digest.update(piece)
                yield piece
        if offset == 0 and digest.digest() != checkpoint.sha256:
            self._give_up(checkpoint)
            raise Corrupt(f"the checkpoint at index {checkpoint.index} is damaged: request another")

    def _download_of(self, checkpoint: Checkpoint) -> Path:
        return self._folder / f"{_DOWNLOAD}{checkpoint.index}-{checkpoint.sha256.hex()}"

    def received_bytes(self, checkpoint: Checkpoint) -> int:
        try:
            return self._download_of(checkpoint).stat().st_size
        except FileNotFoundError:
            return 0

    def receive(
        self, checkpoint: Checkpoint, pieces: Iterable[bytes], offset: int, folder: Path
    ) -> None:
        """Moves the checkpoint into `folder` once it is whole. Raises as `Store.stage`."""
        download = self._download_of(checkpoint)
        for other in set(self._folder.glob(f"{_DOWNLOAD}*")) - {download}:
            other.unlink(missing_ok=True)
        try:
            with download.open("ab") as file:
                length = file.truncate(offset)
                for piece in pieces:
                    length += file.write(piece)
                    if length > checkpoint.length_bytes:
                        break
        except Unavailable:
            raise
        except BaseException:
            download.unlink(missing_ok=True)
            raise
        download.rename(folder / EXPORTED)
        if sha256_of(folder, checkpoint.data_key) != checkpoint.sha256:
            raise Corrupt(
                f"checkpoint of index {checkpoint.index} is incomplete or damaged: {length} of "
                f"{checkpoint.length_bytes} bytes: fetch it again"
            )

    # ------------------------------------------------------------------------ scratch space

    @contextmanager
    def scratch(self) -> Iterator[Path]:
        """Yields an empty folder, which is deleted afterwards unless it was renamed."""
        folder = self._folder / f"copy-{os.urandom(8).hex()}{_PARTIAL}"
        folder.mkdir()
        try:
            yield folder
        finally:
            shutil.rmtree(folder, ignore_errors=True)

    def discard(self, path: Path) -> None:
        """Moves a path to the trash, because deleting a large file takes long."""
        trash = self._folder / f"{_TRASH}{os.urandom(8).hex()}{_PARTIAL}"
        with suppress(FileNotFoundError):
            if path.is_file():
                trash.mkdir()
                trash /= path.name
            path.rename(trash)

    def empty_trash(self) -> None:
        """See `Store.empty_trash`. What stays is deleted when the store is opened again."""
        for path in self._folder.glob(f"{_TRASH}*"):
            shutil.rmtree(path, ignore_errors=True)


def seal(folder: Path, sha256: bytes) -> None:
    """Records the hash of a verified copy beside it, and makes both durable."""
    partial = folder / f"{SHA256}{_PARTIAL}"
    partial.write_bytes(sha256)
    sync(partial)
    partial.replace(folder / SHA256)
    sync(folder / EXPORTED)
    sync(folder)
