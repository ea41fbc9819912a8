"""The node's identity and its data directory, which only one process may use at a time."""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from holdfast_kvstore.errors import ConfigInvalid, Corrupt, VersionSkew
from holdfast_kvstore.runtime.files import replace_file, sync
from holdfast_native import flash_owner

_FORM_VERSION = 1
_SUPERBLOCKS_BYTES = 8192


@dataclass(frozen=True, slots=True)
class Identity:
    """The ids that a node gets at its first join. Its directory and its flash both store them."""

    node: int
    """The node's id, at least 1."""
    cluster_id: bytes
    """The cluster's id, which has 16 bytes."""


def identity_on_flash(path: Path | None) -> Identity | None:
    """Returns the identity stored in a flash file or device, or None. It only reads."""
    try:
        if path is None or not (path.is_file() or path.is_block_device()):
            return None
        with path.open("rb", buffering=0) as flash:
            owner = flash_owner(flash.read(_SUPERBLOCKS_BYTES))
    except OSError:  # Opening the store later reports the error, or uses the second superblock.
        return None
    return None if owner is None else Identity(owner[1], owner[0])


def write_durably(path: Path, data: bytes) -> None:
    """Replaces a file in one step; once this returns the new content survives a power cut."""
    replace_file(path, path.with_name(path.name + ".new"), data)
    sync(path.parent)


class DataDirectory:
    """The node's folder, locked while this object is entered."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.identity_file = path / "identity.json"
        """A JSON file with the fields "version", "node" and "cluster_id"."""
        self.ready_file = path / "ready.json"
        """A JSON file with the node's addresses, which exists while the node serves."""
        self.lag_file = path / "catching-up"
        """A file that exists while the node is catching up. Its one line gives the reason."""
        self.flash_failed_file = path / "flash-failed.json"
        """A JSON file that describes a failure of the flash, until the flash is opened again."""
        self.recovered_file = path / "flash-recovered"
        """The incarnation of the last flash store that held all of this node's durable blocks."""
        self.corruption_file = path / "had-corruption"
        """An empty file that exists once the node has dropped a corrupt block."""
        self.knowledge_file = path / "cluster-map"
        """The file with the newest cluster map and counters that this node has received."""
        self.witness_file = path / "metadata-position"
        """The file with the newest metadata log position that this node has received."""
        self.scrubbed_file = path / "scrubbed"
        """An empty file whose modification time is that of the last complete scrub."""
        self.retentions_file = path / "retentions"
        """The file that lists which blocks are retained, for whom and for how long."""
        self._lock = -1

    def __enter__(self) -> Self:
        """Makes and locks the folder. Raises ConfigInvalid if another process uses it."""
        try:
            self.path.mkdir(parents=True, exist_ok=True)
            self._lock = os.open(self.path / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            raise ConfigInvalid(f"data_directory {self.path}: {error.strerror}") from error
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            self._unlock()
            raise ConfigInvalid(
                f"data_directory {self.path} is in use by another data node: "
                "give each node a directory of its own"
            ) from None
        self.ready_file.unlink(missing_ok=True)
        return self

    def __exit__(self, *_: object) -> None:
        with contextlib.suppress(OSError):
            self.ready_file.unlink(missing_ok=True)
        self._unlock()

    def _unlock(self) -> None:
        os.close(self._lock)
        self._lock = -1

    def load_identity(self) -> Identity | None:
        """The stored identity, or None before the first join. Raises Corrupt or VersionSkew."""
        try:
            text = self.identity_file.read_text(encoding="utf-8")
        except FileNotFoundError:
            return None
        try:
            match json.loads(text):
                case {"version": int(version)} if version != _FORM_VERSION:
                    raise VersionSkew("identity file", str(_FORM_VERSION), str(version))
                case {"node": int(node), "cluster_id": str(cluster)} if node > 0:
                    cluster_id = bytes.fromhex(cluster)
                    if len(cluster_id) == 16:
                        return Identity(node, cluster_id)
        except ValueError as error:
            raise Corrupt(f"{self.identity_file} is not JSON: {error}") from error
        raise Corrupt(
            f"{self.identity_file} has no node id and cluster id: restore it, or remove it to let "
            "this node take the id on its flash, or else a new one"
        )

    def set_identity_aside(self, identity: Identity) -> Path:
        """Renames the identity file of a node that was removed, and returns the new path."""
        aside = self.path / f"identity-removed-{identity.node}.json"
        self.identity_file.replace(aside)
        return aside

    def store_identity(self, identity: Identity) -> None:
        form = {
            "version": _FORM_VERSION,
            "node": identity.node,
            "cluster_id": identity.cluster_id.hex(),
        }
        write_durably(self.identity_file, json.dumps(form).encode() + b"\n")
