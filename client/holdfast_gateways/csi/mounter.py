"""The mounter, which owns a node's mount processes. It never has the tenant's key."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from threading import Lock

import grpc

from holdfast.errors import AlreadyExists, Busy, NotFound, Unavailable
from holdfast_gateways.csi.mount_point import MountPoint, MountTable, mount_table
from holdfast_gateways.csi.mount_process import MountProcess
from holdfast_gateways.csi.names import digest
from holdfast_gateways.csi.server import InFlight, StatusError, lock_socket
from holdfast_proto import csi_pb2 as pb

_MOUNTS_MAX = 1024
_EXIT_S = 15.0
_CLOSE_S = 610.0
"""Longer than the longest `timeout` of a mount."""


class Mounter:
    """`connection` has the options with which mounts reach the cluster, except for their keys."""

    def __init__(self, connection: Sequence[str], socket: Path) -> None:
        self._connection = connection
        self._socket = socket
        self._socket_lock = lock_socket(socket)
        self._in_flight = InFlight()
        self._starting = Lock()
        """A listing waits for a process that is being started, because its key is in use."""
        self._processes: dict[str, MountProcess] = {}

    def mount(self, request: pb.MountRequest) -> pb.Empty:
        """Starts a mount, and returns once it works."""
        path, point = request.mount.path, MountPoint(request.mount.path)
        with self._in_flight.exclusive(path):
            if (earlier := self._processes.get(path)) and _is_ready(earlier, mount_table()):
                raise AlreadyExists(f"a volume is already mounted at {path}")
            self._end_process(path)
            is_new = point.create()
            try:
                self._start_process(request).wait_until_mounted()
            except (OSError, Unavailable):
                self._processes.pop(path, None)
                point.detach_volume()
                if is_new:  # Otherwise a pod is running, which needs the guard.
                    point.remove()
                raise
        return pb.Empty()

    def unmount(self, request: pb.PublishedVolume) -> pb.Empty:
        """Returns once the changes are durable, and the process and the directory are gone."""
        with self._in_flight.exclusive(request.path):
            if process := self._processes.get(request.path):
                if process.info.volume_id != request.volume_id:
                    raise NotFound(f"{request.path} has a mount of another volume")
                if _is_ready(process, mount_table()):
                    process.unmount()
            self._end_process(request.path)
            MountPoint(request.path).remove()
        return pb.Empty()

    def list(self, _: pb.Empty) -> pb.MountList:
        """Returns the mounts whose process runs, also those that are starting or ending."""
        with self._starting:
            processes = self._processes.copy()
        listed, table = pb.MountList(), mount_table()
        for process in processes.values():
            if process.child.poll() is None:
                listed.mounts.append(process.info)
                listed.mounts[-1].is_ready = _is_ready(process, table)
        return listed

    def close(self) -> None:
        """Has every mount commit and end, before the container's exit would kill it."""
        end_s = time.monotonic() + _CLOSE_S
        for path, process in self._processes.items():
            with suppress(OSError):  # A full disk must not keep a mount from committing.
                self._loss_mark(path).touch()
            process.child.terminate()
        failed = []
        for path, process in self._processes.items():
            if process.wait_for_exit(max(0.0, end_s - time.monotonic())):
                failed.append(path)
            else:
                with suppress(OSError):
                    self._loss_mark(path).unlink()
        if failed:
            raise Unavailable(f"these mounts may have lost changes: {', '.join(failed)}")

    def _loss_mark(self, path: str) -> Path:
        """A file for the next mounter: a stopped mount unmounts first, and leaves no other sign."""
        return Path(f"{self._socket}.lost-{digest(path, 32)}")

    def _start_process(self, request: pb.MountRequest) -> MountProcess:
        with self._starting:
            if len(self._processes) >= _MOUNTS_MAX:
                raise Busy(f"this node has {_MOUNTS_MAX} mounts, which is the limit")
            process = MountProcess(request, self._connection, self._socket_lock)
            self._processes[request.mount.path] = process
        return process

    def _end_process(self, path: str) -> None:
        """Clears away a mount that no longer serves. If it had failed, this raises, once."""
        failure = ""
        if process := self._processes.get(path):
            process.child.terminate()  # Another container may still have a copy of its mount.
            failure = process.wait_for_exit(_EXIT_S)
            del self._processes[path]
        if (mark := self._loss_mark(path)).exists():
            mark.unlink()
            failure = "its mounter was stopped, and it did not finish committing"
        if MountPoint(path).detach_volume() or failure:
            raise StatusError(
                grpc.StatusCode.DATA_LOSS,
                f"the mount at {path} has failed ({failure or 'its process is gone'}), so changes "
                "that were not synced may be lost. The next attempt of this call will proceed",
            )


def _is_ready(process: MountProcess, table: MountTable) -> bool:
    return process.has_mounted and process.child.poll() is None and process.point.has_volume(table)
