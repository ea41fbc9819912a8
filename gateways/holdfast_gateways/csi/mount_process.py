"""One `holdfast mount`, as a child of the mounter."""

from __future__ import annotations

import errno
import json
import os
import subprocess
import sys
from collections import deque
from collections.abc import Sequence
from concurrent.futures import Future
from threading import Event, Thread

import structlog

from holdfast.errors import FailedPrecondition, Unavailable
from holdfast_gateways.csi.linux import opened
from holdfast_gateways.csi.mount_point import MountPoint
from holdfast_gateways.csi.records import Record
from holdfast_gateways.runtime.mounts import FLUSH_XATTR, xattr_errno
from holdfast_proto import csi_pb2 as pb

_LOG = structlog.get_logger("csi")
_HOLDFAST = (sys.executable, "-m", "holdfast")
_START_S, _FLUSH_S, _KILL_S = 90.0, 20.0, 10.0
_LINE_CHARACTERS_MAX, _ERROR_CHARACTERS_MAX, _ERROR_LINES_MAX = 1 << 20, 1000, 5


class MountProcess:
    """A mount process. It takes over any mount at its path, and logs through the mounter."""

    def __init__(self, request: pb.MountRequest, connection: Sequence[str], record: Record) -> None:
        self.info = request.mount
        self.point = MountPoint(self.info.path)
        self.has_mounted = self.took_over = False
        self._start_ended = Event()
        self._flushed: Future[int] | None = None
        self._loss = ""
        self._errors: deque[str] = deque(maxlen=_ERROR_LINES_MAX)
        command = [*_HOLDFAST, "mount", f"holdfast://{self.info.volume_id}", str(self.point.path)]
        command += ["--foreground", "--allow-other", "--key=env:HOLDFAST_MOUNT_KEY"]
        command += ["--replace", f"--handover-socket={record.handover_socket}"]
        command += [f"--label={record.label}"]
        command += [f"--shared-gid={self.info.fs_group}"] * self.info.HasField("fs_group")
        inherited = {name: it for name, it in os.environ.items() if not name.startswith("HOLDFAST")}
        with opened(record.lock()) as lock:
            self.child = subprocess.Popen(
                [*command, *connection, *self.info.arguments],
                env=inherited | {"HOLDFAST_MOUNT_KEY": request.token},
                stdin=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
                errors="replace",
                pass_fds=[lock],
            )
        self._relay = Thread(target=self._relay_log, daemon=True)
        self._relay.start()

    def wait_until_mounted(self) -> None:
        """Returns once the mount works. Otherwise it ends the process, and raises the reason."""
        is_in_time = self._start_ended.wait(_START_S)
        if not self.has_mounted:
            self.child.kill()
            failure = self.wait_for_exit(_KILL_S)
            reason = failure if is_in_time else f"it took more than {_START_S:g} s"
            raise Unavailable(f"cannot mount volume {self.info.volume_id!r}: {reason}")

    def unmount(self) -> None:
        """Commits and unmounts. Raises, and keeps the mount, if changes may be uncommitted."""
        # A retry waits for the previous attempt's flush instead of starting a new one. The mount
        # reports lost changes only once, so a second flush would hide the loss.
        if self._flushed is None:
            self._flushed = Future()
            Thread(target=self._flush, args=[self._flushed], daemon=True).start()
        try:
            number = self._flushed.result(_FLUSH_S)
        except TimeoutError:
            raise Unavailable(
                f"the mount at {self.point.path} has changes that it cannot commit yet: see "
                "`holdfast status`"
            ) from None
        self._flushed = None
        if number in (errno.ENOTCONN, errno.ECONNABORTED):
            return
        problem = f"could not commit all changes: {os.strerror(number)}"
        if number in (errno.EIO, errno.ENOSPC, errno.EDQUOT):
            raise FailedPrecondition(
                f"the mount at {self.point.path} {problem}. They wait, unless the mounter's log "
                "names them as lost"
            )
        if number != errno.EOPNOTSUPP:
            self._loss = f"it {problem}"
        self.point.unmount_volume()

    def _flush(self, outcome: Future[int]) -> None:
        outcome.set_result(xattr_errno(self.point.path, FLUSH_XATTR))

    def wait_for_exit(self, wait_s: float) -> str:
        """Returns why the process failed, or "". Raises Unavailable if it is still running."""
        try:
            status = self.child.wait(wait_s)
        except subprocess.TimeoutExpired:
            raise Unavailable(
                f"the mount at {self.point.path} is still committing: see `holdfast status`"
            ) from None
        self._relay.join(_KILL_S)
        said = " ".join(self._errors)[-_ERROR_CHARACTERS_MAX:]
        return self._loss or ((said or f"it ended with status {status}") if status else "")

    def _relay_log(self) -> None:
        assert self.child.stderr is not None
        with self.child.stderr as log:
            while line := log.readline(_LINE_CHARACTERS_MAX):
                try:
                    fields = dict(json.loads(line))
                except (TypeError, ValueError):
                    fields = {"event": line.strip()}
                    self._errors.append(line.strip())
                write = _LOG.info if fields.get("level") == "info" else _LOG.warning
                event = fields.pop("event", "")
                write(event, **fields | {"volume": self.info.volume_id, "at": self.info.path})
                if event == "mounted":
                    self.has_mounted, self.took_over = True, bool(fields.get("took_over"))
                    self._start_ended.set()
        self._start_ended.set()
