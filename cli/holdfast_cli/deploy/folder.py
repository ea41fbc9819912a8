"""The output folder of `holdfast init`.

`private/` holds what cannot be made again, such as the CA's key. Every other file is derived from
it and from the cluster file. Nothing is written until `commit`, so a mistake changes nothing.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import json
import os
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

from holdfast.errors import ConfigInvalid, FailedPrecondition

PRIVATE = "private"
_STATE = f"{PRIVATE}/state.json"
_VERSION = 1


class OutputFolder:
    """The folder's contents, with the changes of this run. Open it with `locked_folder`."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.state = self._read_state()
        """What earlier runs decided, such as the metadata nodes' ids. `commit` saves it."""
        self._private: dict[str, bytes] = {}

    def kept(self, name: str, create: Callable[[], bytes]) -> bytes:
        """Returns a file of `private/` that is created once and must never change."""
        known: list[str] = self.state.setdefault("kept", [])
        content = self.read(name)
        if content is None:
            if name in known:
                raise ConfigInvalid(
                    f"{self.path / PRIVATE / name} is missing, and the cluster would not work with "
                    "a new one: restore it from a backup"
                )
            content = create()
            self.store(name, content)
        if name not in known:
            known.append(name)
        return content

    def read(self, name: str) -> bytes | None:
        return self._private.get(name) or _read(self.path / PRIVATE / name)

    def store(self, name: str, content: bytes) -> None:
        self._private[name] = content

    def commit(self, derived: Mapping[str, bytes]) -> list[str]:
        """Writes everything, and deletes the derived files that are no longer needed.

        Returns the names of the derived files that changed. Raises ConfigInvalid instead of
        overwriting a file that was edited by hand.
        """
        written: dict[str, list[str]] = self.state.get("written", {})
        changed = []
        for name in sorted({*written, *derived}):
            found = _read(self.path / name)
            if found == derived.get(name):
                continue
            if found is not None and _digest(found) not in written.get(name, ()):
                raise ConfigInvalid(
                    f"{self.path / name} was not written by `holdfast init`, or was edited since: "
                    "put your change into the cluster file, delete this file, and try again"
                )
            changed.append(name)
        for name, content in self._private.items():
            write_private_file(self.path / PRIVATE / name, content)
        # Save each file's old and new digest first. If this run is interrupted, the next one then
        # accepts either version, and does not mistake it for an edit by hand.
        digests = {name: [_digest(content)] for name, content in derived.items()}
        self._save({n: written.get(n, []) + digests.get(n, []) for n in {*written, *digests}})
        for name in changed:
            if name in derived:
                write_private_file(self.path / name, derived[name])
            else:
                self._delete(name)
        self._save(digests)
        return changed

    def _delete(self, name: str) -> None:
        (self.path / name).unlink()
        # Remove the parent folders, up to the first that is not empty.
        with contextlib.suppress(OSError):
            for parent in Path(name).parents[:-1]:
                (self.path / parent).rmdir()

    def _save(self, written: dict[str, list[str]]) -> None:
        self.state |= {"version": _VERSION, "written": written}
        text = json.dumps(self.state, indent=1, sort_keys=True)
        write_private_file(self.path / _STATE, f"{text}\n".encode())

    def _read_state(self) -> dict[str, Any]:
        path = self.path / _STATE
        content = _read(path)
        if content is None:
            others = {entry.name for entry in self.path.iterdir()} - {PRIVATE, "lost+found"}
            if others:
                raise ConfigInvalid(
                    f"{self.path} is not empty, and has no {_STATE}: restore that file from a "
                    "backup, or choose another --output for a new cluster"
                )
            return {}
        try:
            state: dict[str, Any] = json.loads(content)
            version = state["version"]
        except (ValueError, KeyError, TypeError):
            raise ConfigInvalid(f"{path} is damaged: restore it from a backup") from None
        if version != _VERSION:
            raise ConfigInvalid(f"{path} was written by a newer release: use that release")
        return state


@contextlib.contextmanager
def locked_folder(path: Path) -> Iterator[OutputFolder]:
    """Opens the folder, which is created if necessary, and keeps other runs out of it."""
    if path.exists() and not path.is_dir():
        raise ConfigInvalid(f"{path} is not a folder: choose another --output")
    is_new = not path.exists()
    path.mkdir(0o700, parents=True, exist_ok=True)
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise FailedPrecondition(f"another `holdfast init` is writing to {path}") from None
        yield OutputFolder(path)
    finally:
        if is_new and not any(path.iterdir()):
            path.rmdir()
        os.close(descriptor)


def write_private_file(path: Path, content: bytes) -> None:
    """Replaces a file atomically. The file and any new parent folders are private to the owner."""
    for parent in reversed(path.parents):
        if not parent.exists():
            parent.mkdir(0o700)
    partial = path.with_name(f".{path.name}.partial")
    with os.fdopen(os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    partial.replace(path)


def _read(path: Path) -> bytes | None:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return None


def _digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()
