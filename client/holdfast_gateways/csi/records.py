"""What a mounter keeps on the node's disk, so that the next one can take its mounts over."""

from __future__ import annotations

import fcntl
import os
import struct
from contextlib import suppress
from pathlib import Path

from google.protobuf.message import DecodeError

from holdfast_gateways.csi.names import digest
from holdfast_proto import csi_pb2 as pb

_FLOCK = struct.Struct("hhqqi4x")
"""Linux's `struct flock`: type, whence, start, length and process id."""
_STOPPED = "its mounter was stopped, and it did not finish committing"


def read_records(socket: Path) -> list[pb.MountInfo]:
    """Returns the mounts that the mounters at a socket have made, and not removed."""
    found = []
    for file in _folder(socket).glob("*.mount"):
        with suppress(DecodeError):
            found.append(pb.MountInfo.FromString(file.read_bytes()))
    return [info for info in found if info.path]


def _folder(socket: Path) -> Path:
    return Path(f"{socket}.mounts").absolute()


class Record:
    """The files for one mount point. They hold no secret."""

    def __init__(self, socket: Path, path: str) -> None:
        self.label = digest(path, 16)
        """Marks the mounts at this path, and their copies, in the kernel's tables."""
        self._file = _folder(socket) / f"{self.label}.mount"
        self.handover_socket = self._file.with_suffix(".sock")
        self.nesting_mark = self._file.with_suffix(".nested")
        """Exists if a container has had another mount inside this one."""
        self.loss_mark = Path(f"{socket}.lost-{digest(path, 32)}")
        """Exists until the kubelet is told of a failure. It has the reason, or is empty."""

    def lock(self) -> int:
        """Returns a descriptor for the mount's process. `is_served` holds while it is open."""
        self._file.parent.mkdir(0o700, exist_ok=True)
        descriptor = os.open(self._file, os.O_RDWR | os.O_CREAT, 0o600)
        fcntl.fcntl(descriptor, fcntl.F_OFD_SETLK, _FLOCK.pack(fcntl.F_RDLCK, 0, 0, 0, 0))
        return descriptor

    def is_served(self) -> bool:
        """Returns whether a process runs for this mount, whichever mounter has started it."""
        with suppress(FileNotFoundError), self._file.open("rb") as file:
            held = fcntl.fcntl(file, fcntl.F_OFD_GETLK, _FLOCK.pack(fcntl.F_WRLCK, 0, 0, 0, 0))
            return bool(_FLOCK.unpack(held)[0] != fcntl.F_UNLCK)
        return False

    def write(self, info: pb.MountInfo) -> None:
        """Overwrites the file in place, because a new one would lack the lock."""
        with self._file.open("r+b") as file:
            file.truncate(file.write(info.SerializeToString()))

    def take_loss(self) -> str:
        """Returns the reason of a failure, once, or an empty text."""
        with suppress(FileNotFoundError):
            reason = self.loss_mark.read_text(errors="replace") or _STOPPED
            self.loss_mark.unlink()
            return reason
        return ""

    def delete(self) -> None:
        """Deletes all but the mark of a loss."""
        for file in (self._file, self.handover_socket, self.nesting_mark):
            file.unlink(missing_ok=True)
