"""The header of a backup file. The content, a checkpoint of the metadata, follows it."""

from __future__ import annotations

import hashlib
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from holdfast_kvstore.errors import Corrupt, InvalidArgument, VersionSkew
from holdfast_kvstore.runtime.drives import drives_under
from holdfast_kvstore.runtime.files import sync
from holdfast_kvstore.runtime.mount_table import mount_of
from holdfast_proto.recovery_pb2 import BackupManifest

_MAGIC = b"HOLDFAST BACKUP\n"
_VERSION = 1
_PIECE_BYTES = 1 << 20
NO_DISK = "none"
_DISKLESS = (b"tmpfs", b"ramfs", b"overlay")
"""File systems whose files end with the machine's memory, or with a container."""


def header_of(manifest: BackupManifest) -> bytes:
    """Returns the bytes with which a backup file starts."""
    data = manifest.SerializeToString()
    head = _MAGIC + _VERSION.to_bytes(2, "big") + len(data).to_bytes(2, "big") + data
    return head + hashlib.sha256(head).digest()


@contextmanager
def created(path: Path, scratch: Path) -> Iterator[BinaryIO]:
    """Yields a file for a backup. It is kept in the folder `scratch` until it is complete.

    It then appears at `path`, verified, durable, and readable by its owner alone. Raises OSError.
    """
    descriptor, partial = tempfile.mkstemp(".partial", f"{path.name}.", scratch)
    try:
        with os.fdopen(descriptor, "w+b") as file:
            yield file
            file.flush()
            os.fsync(descriptor)
            file.seek(0)
            verify(file, path)
        Path(partial).rename(path)
    finally:
        Path(partial).unlink(missing_ok=True)
    sync(path.parent)


def disks_of(folder: Path) -> list[str]:
    """Returns names for the drives under a folder, or for its file system if sysfs shows no drive.
    The names differ between machines, except for NO_DISK."""
    device = folder.stat().st_dev
    name = f"{os.major(device)}:{os.minor(device)}"
    if (mount := mount_of(folder)) is not None:
        if mount.kind in _DISKLESS or mount.source.startswith(b"holdfast://"):
            return [NO_DISK]
        # Each subvolume of btrfs has a device number of its own, which leads to no drive.
        name, source = mount.device.decode(), Path(os.fsdecode(mount.source))
        if source.is_relative_to("/dev") and source.is_block_device():
            device = source.stat().st_rdev
    names = sorted(drive.name for drive in drives_under(device)) or [name]
    boot_id = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    return [f"{boot_id}:{name}" for name in names]


def verify(file: BinaryIO, path: Path) -> BackupManifest:
    """Checks a whole backup, and leaves `file` at the start of its content.

    Raises InvalidArgument, VersionSkew or Corrupt.
    """
    if file.read(len(_MAGIC)) != _MAGIC:
        raise InvalidArgument(f"{path} is not a file that `holdfast backup create` has written")
    version, length = file.read(2), file.read(2)
    data = file.read(int.from_bytes(length, "big"))
    if file.read(32) != hashlib.sha256(_MAGIC + version + length + data).digest():
        raise Corrupt(f"the header of backup {path} is damaged: use another backup")
    if (found := int.from_bytes(version, "big")) != _VERSION:
        raise VersionSkew("backup file", str(_VERSION), str(found))
    manifest, start, digest = BackupManifest.FromString(data), file.tell(), hashlib.sha256()
    while piece := file.read(_PIECE_BYTES):
        digest.update(piece)
    if digest.digest() != manifest.content_sha256:
        raise Corrupt(
            f"backup {path} is damaged or incomplete: its checksum does not match, and it has "
            f"{file.tell() - start} of {manifest.content_bytes} bytes"
        )
    file.seek(start)
    return manifest
