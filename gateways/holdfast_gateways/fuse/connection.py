"""A mount's connection to the kernel, and the descriptors that a successor takes over with it."""

from __future__ import annotations

import contextlib
import select
import socket
from collections.abc import Callable
from dataclasses import dataclass
from threading import Thread

from holdfast.errors import HoldfastError
from holdfast_gateways.fuse import mount_points
from holdfast_native import FuseSession


@dataclass(frozen=True, slots=True)
class Connection:
    """A mount's FUSE session, which this process has either started or taken over."""

    session: FuseSession
    mounted: mount_points.Mounted
    requested_flags: int
    """The capabilities that the mount's first process has asked the kernel for."""
    covered_directory: int | None
    """The locked descriptor of the directory beneath the mount. See `mount_points.hold`."""
    listener: socket.socket | None
    """The socket to which a successor connects."""

    def unmount(self) -> None:
        """Detaches the mount, unless another process already has."""
        with contextlib.suppress(OSError, HoldfastError):
            self.session.unmount()
            # Check the connection after the mount table. Once the connection has ended, the mount
            # in the table may be a new one that reuses the device number.
            if mount_points.find(self.mounted.path) == self.mounted and not self._has_ended():
                mount_points.detach(self.mounted)

    def _has_ended(self) -> bool:
        errors = select.poll()
        errors.register(self.session.device, select.POLLERR)
        return bool(errors.poll(0))


def start_reading(session: FuseSession, on_end: Callable[[], object]) -> None:
    """Serves the kernel's requests in the background, until the file system is unmounted."""

    def run() -> None:
        try:
            session.run()
        finally:
            on_end()

    Thread(target=run, name="fuse", daemon=True).start()
