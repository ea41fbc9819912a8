"""Records which member owns a data folder, and keeps other users from reading the folder."""

from __future__ import annotations

import json
import os
import stat
from pathlib import Path

import structlog

from holdfast_kvstore.errors import ConfigInvalid
from holdfast_kvstore.runtime.files import replace_file, sync

_LOG = structlog.get_logger("identity")
IDENTITY_FILE = "member.json"
_WRAPPED_KEY = "wrapped_data_key"
_VERSION = 1
_ENCRYPTED_VERSION = 2
"""The version for encrypted folders, which releases without encryption refuse to open."""
_OTHERS = 0o077


def claim(folder: Path, member_id: int) -> None:
    """Marks `folder` as this member's. Raises ConfigInvalid if it is another member's."""
    try:
        folder.mkdir(parents=True, exist_ok=True)
    except (FileExistsError, NotADirectoryError, PermissionError) as error:
        raise ConfigInvalid(f"member.data {folder} cannot be used: {error.strerror}") from None
    _close_to_others(folder)
    path = folder / IDENTITY_FILE
    if path.exists():
        _read(path, member_id)
    else:
        _write(path, {"version": _VERSION, "member_id": member_id})


def read_wrapped_key(folder: Path, member_id: int) -> bytes | None:
    """Returns the wrapped data key of a claimed folder, or None if it is not encrypted."""
    path = folder / IDENTITY_FILE
    found = _read(path, member_id)
    try:
        return None if found["version"] == _VERSION else bytes.fromhex(str(found[_WRAPPED_KEY]))
    except (ValueError, KeyError):
        raise ConfigInvalid(f"{path} has no valid {_WRAPPED_KEY}: restore it") from None


def store_wrapped_key(folder: Path, member_id: int, wrapped: bytes) -> None:
    """Atomically sets the wrapped data key of a claimed folder."""
    path = folder / IDENTITY_FILE
    encrypted = {"version": _ENCRYPTED_VERSION, _WRAPPED_KEY: wrapped.hex()}
    _write(path, _read(path, member_id) | encrypted)


def _write(path: Path, content: dict[str, object]) -> None:
    replace_file(path, path.with_suffix(".partial"), json.dumps(content).encode())
    sync(path.parent)


def _read(path: Path, member_id: int) -> dict[str, object]:
    try:
        found: dict[str, object] = json.loads(path.read_text())
        version, owner = found["version"], found["member_id"]
    except (ValueError, KeyError, TypeError) as error:
        raise ConfigInvalid(f"{path} is not readable ({error}): restore it") from error
    if version not in (_VERSION, _ENCRYPTED_VERSION):
        raise ConfigInvalid(
            f"{path} has version {version}, but this release supports versions {_VERSION} "
            f"and {_ENCRYPTED_VERSION}"
        )
    if owner != member_id:
        raise ConfigInvalid(
            f"{path.parent} belongs to member {owner}, the configuration says {member_id}: "
            "correct member.id or member.data"
        )
    return found


def make_files_private() -> None:
    """Sets a umask that makes new files private, including those of native code. The log and the
    state hold the key that signs the cluster's tickets."""
    os.umask(_OTHERS)


def _close_to_others(folder: Path) -> None:
    """Removes other users' access to the folder and to the member's files in it."""
    # The folder comes first, because closing it protects all files at once.
    _tighten(folder)
    for name in (IDENTITY_FILE, "clock.json", "raft", "state"):
        _tighten(folder / name)
        for parent, folders, files in os.walk(folder / name):
            for found in (*folders, *files):
                _tighten(Path(parent, found))


def _tighten(path: Path) -> None:
    try:
        mode = stat.S_IMODE(path.stat().st_mode)
        if mode & _OTHERS:
            path.chmod(mode & ~_OTHERS)
    except FileNotFoundError:
        pass
    except OSError as error:
        # A mount point may belong to another user, which should not keep the member from starting.
        _LOG.warning(
            "failed to restrict file permissions; other users may be able to read this member's "
            "secrets",
            path=str(path),
            error=str(error),
        )
