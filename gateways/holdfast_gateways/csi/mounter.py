"""The mounter, which owns a node's mount processes. It never has the tenant's key."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from threading import Lock

import grpc
import structlog

from holdfast.errors import AlreadyExists, Busy, NotFound, Unavailable
from holdfast_gateways.csi import containers
from holdfast_gateways.csi.mount_point import MountPoint, MountTable, mount_table
from holdfast_gateways.csi.mount_process import MountProcess
from holdfast_gateways.csi.records import Record, read_records
from holdfast_gateways.csi.server import InFlight, StatusError
from holdfast_proto import csi_pb2 as pb

_LOG = structlog.get_logger("csi")
CLOSE_S = 610.0
"""How long mounts get to commit and exit. It exceeds the longest `timeout` of a mount."""
_MOUNTS_MAX = 1024
_EXIT_S = 15.0
_DIED_IN_HANDOVER = "its process ended before it had handed the mount over"


class Mounter:
    """Starts and stops a node's mount processes, while the caller holds the lock of `socket`.

    `connection` has the options with which mounts reach the cluster, except for their keys. The
    node plugin renews the mounts that `list` reports as due.
    """

    def __init__(self, connection: Sequence[str], socket: Path) -> None:
        self._connection = connection
        self._socket = socket
        self._in_flight, self._scans = InFlight(), containers.ScanSchedule()
        self._starting = Lock()
        """Held while a process starts. `list` waits for this lock so that it does not omit the new
        mount, whose key the node plugin would then revoke."""
        self._processes: dict[str, MountProcess] = {}
        self._recorded: dict[str, pb.MountInfo] = {}
        """By path: each mount that has worked, and that the kubelet has not asked to remove."""

    def load(self) -> None:
        """Reads the records that other mounters have left. Call it after taking the lock."""
        self.forget_ended()
        self._recorded, table = {}, mount_table()
        for info in read_records(self._socket):
            if MountPoint(info.path).has_guard(table):
                self._recorded[info.path] = info
            else:
                self._record(info.path).delete()

    def mount(self, request: pb.MountRequest) -> pb.Empty:
        """Starts a mount and waits until it works.

        If an earlier mount at this path has failed, the kubelet's next request raises DATA_LOSS
        once, after the new mount has started. A renewal by the node plugin does not raise it.
        """
        path = request.mount.path
        with self._in_flight.exclusive(path):
            if request.is_renewal and path not in self._recorded:
                raise NotFound(f"the mount at {path} has been removed")
            earlier = self._processes.get(path)
            is_mounted = earlier is not None and _is_ready(earlier, mount_table())
            if not is_mounted:
                self._mount(request)
            if not request.is_renewal:
                _report(path, self._record(path).take_loss())
            if is_mounted:
                raise AlreadyExists(f"a volume is already mounted at {path}")
        return pb.Empty()

    def _mount(self, request: pb.MountRequest) -> None:
        path, point = request.mount.path, MountPoint(request.mount.path)
        record = self._record(path)
        is_inherited = path not in self._processes and record.is_served()
        if is_inherited and not point.has_volume(mount_table()):
            raise Unavailable(f"the mount at {path} is still committing: see `holdfast status`")
        if not is_inherited and (failure := self._end_process(path)):
            self._note_loss(path, failure)
        is_new = not is_inherited and point.create()
        try:
            (process := self._start_process(request, record)).wait_until_mounted()
        except (OSError, Unavailable, Busy):
            self._processes.pop(path, None)
            if not is_inherited:
                point.detach_volume()
            elif not record.is_served():
                self._note_loss(path, _DIED_IN_HANDOVER)
            if is_new:  # A guard that existed before this call stays: a running pod needs it.
                point.remove()
                record.delete()
            raise
        self._recorded[path] = request.mount
        if not (is_new or process.took_over):
            containers.renew_copies(point, record.label, record.renewable())
        if is_inherited and not process.took_over:
            self._note_loss(path, _DIED_IN_HANDOVER)
        record.write(request.mount)

    def _note_loss(self, path: str, reason: str) -> None:
        _LOG.warning("a mount has failed", at=path, reason=reason)
        self._record(path).loss_mark.write_text(reason)

    def unmount(self, request: pb.PublishedVolume) -> pb.Empty:
        """Returns once the changes are durable, and the process and the directory are gone."""
        path, record = request.path, self._record(request.path)
        with self._in_flight.exclusive(path):
            if process := self._processes.get(path):
                if process.info.volume_id != request.volume_id:
                    raise NotFound(f"{path} has a mount of another volume")
                if _is_ready(process, mount_table()):
                    process.unmount()
            elif record.is_served():
                raise Unavailable(f"the mount at {path} has not been handed over yet")
            self._recorded.pop(path, None)
            failure = self._end_process(path)
            record.delete()
            _report(path, record.take_loss() or failure)
            MountPoint(path).remove()
        return pb.Empty()

    def list(self, _: pb.Empty) -> pb.MountList:
        """Returns the mounts whose process runs, also those that are starting or ending."""
        with self._starting:
            processes, recorded = self._processes.copy(), self._recorded.copy()
        listed, table = pb.MountList(), mount_table()
        running = {path: it for path, it in processes.items() if it.child.poll() is None}

        def add(info: pb.MountInfo, is_ready: bool) -> None:
            listed.mounts.append(info)
            listed.mounts[-1].is_ready = is_ready
            listed.mounts[-1].has_loss = self._record(info.path).loss_mark.exists()

        for process in running.values():
            add(process.info, _is_ready(process, table))
        for path, info in recorded.items():
            own = running.get(path)
            if own is None:
                listed.due.append(info)
            if (own is None or own.info != info) and self._record(path).is_served():
                add(info, MountPoint(path).has_volume(table))
        return listed

    def scan_containers(self) -> None:
        """Records which containers can get a new mount if the current one dies. Call it often."""
        if not (self._recorded and self._scans.is_due()):
            return
        found = containers.renewable_namespaces()
        for path in self._recorded.keys() - self._in_flight.names():
            if (record := self._record(path)).label in found and record.is_served():
                record.set_renewable(found[record.label])

    def has_inherited_mounts(self) -> bool:
        """Returns whether any mount is still served by a process of another mounter."""
        own = {path for path, it in self._processes.copy().items() if it.has_mounted}
        return any(self._record(path).is_served() for path in self._recorded.keys() - own)

    def forget_ended(self) -> None:
        """Forgets the processes that have exited. Their mounts now belong to another mounter."""
        self._processes = {at: it for at, it in self._processes.items() if it.child.poll() is None}

    def has_processes(self) -> bool:
        return any(it.child.poll() is None for it in self._processes.copy().values())

    def close(self) -> None:
        """Makes every mount commit and exit, before the container's exit would kill it."""
        end_s, marked = time.monotonic() + CLOSE_S, set()
        for path, process in self._processes.items():
            # Write the loss mark now, and remove it after a clean exit. A mount process that is
            # told to stop unmounts before it commits, so the next mounter has no other way to see
            # that the commit failed.
            with suppress(OSError):  # A full disk must not keep a mount from committing.
                self._record(path).loss_mark.touch(exist_ok=False)
                marked.add(path)
            process.child.terminate()
        failed = []
        for path, process in self._processes.items():
            if process.wait_for_exit(max(0.0, end_s - time.monotonic())):
                failed.append(path)
            elif path in marked:
                self._record(path).take_loss()
        if failed:
            raise Unavailable(f"these mounts may have lost changes: {', '.join(failed)}")

    def _record(self, path: str) -> Record:
        return Record(self._socket, path)

    def _start_process(self, request: pb.MountRequest, record: Record) -> MountProcess:
        with self._starting:
            if len(self._processes) >= _MOUNTS_MAX:
                raise Busy(f"this node has {_MOUNTS_MAX} mounts, which is the limit")
            process = MountProcess(request, self._connection, record)
            self._processes[request.mount.path] = process
        return process

    def _end_process(self, path: str) -> str:
        """Ends a mount's process and detaches the mount. Returns why it failed, or ""."""
        failure = ""
        if process := self._processes.get(path):
            # The process may still run, because a container can have a copy of its mount.
            process.child.terminate()
            failure = process.wait_for_exit(_EXIT_S)
            del self._processes[path]
        is_dead = MountPoint(path).detach_volume()
        return failure or ("its process is gone" if is_dead else "")


def _report(path: str, failure: str) -> None:
    if failure:
        raise StatusError(
            grpc.StatusCode.DATA_LOSS,
            f"the mount at {path} has failed ({failure}), so changes that were not synced may be "
            "lost. The next attempt of this call will proceed",
        )


def _is_ready(process: MountProcess, table: MountTable) -> bool:
    return process.has_mounted and process.child.poll() is None and process.point.has_volume(table)
