"""The records that a mounter keeps on disk, so that its successor can take its mounts over."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from google.protobuf.message import DecodeError

from holdfast_gateways.csi.linux import hold, is_held
from holdfast_gateways.csi.names import digest
from holdfast_proto import csi_pb2 as pb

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
        """Identifies the mounts at this path, and their copies, in the kernel's mount tables."""
        self._file = _folder(socket) / f"{self.label}.mount"
        self.handover_socket = self._file.with_suffix(".sock")
        self._renewable = self._file.with_suffix(".renewable")
        self.loss_mark = Path(f"{socket}.lost-{digest(path, 32)}")
        """This file exists from a mount's failure until the kubelet has been told about it. It
        holds the reason, if that is known."""

    def lock(self) -> int:
        """Returns a locked descriptor for the mount's process. `is_served` tests this lock."""
        self._file.parent.mkdir(0o700, exist_ok=True)
        return hold(self._file)

    def is_served(self) -> bool:
        """Returns whether a process runs for this mount, whichever mounter has started it."""
        return is_held(self._file)

    def write(self, info: pb.MountInfo) -> None:
        """Overwrites the record's file in place, because a new file would not carry the lock."""
        with self._file.open("r+b") as file:
            file.truncate(file.write(info.SerializeToString()))

    def renewable(self) -> set[int]:
        with suppress(FileNotFoundError, ValueError):
            return set(map(int, self._renewable.read_text().split()))
        return set()

    def set_renewable(self, namespaces: set[int]) -> None:
        """Stores the mount namespaces in which a new mount may take this one's place."""
        if namespaces != self.renewable():
            self._renewable.write_text(" ".join(map(str, namespaces)))

    def take_loss(self) -> str:
        """Removes `loss_mark` and returns the reason for the loss, or "" if there is no mark."""
        with suppress(FileNotFoundError):
            reason = self.loss_mark.read_text(errors="replace") or _STOPPED
            self.loss_mark.unlink()
            return reason
        return ""

    def delete(self) -> None:
        """Deletes the record's files, except for `loss_mark`."""
        for file in (self._file, self.handover_socket, self._renewable):
            file.unlink(missing_ok=True)
