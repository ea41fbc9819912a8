"""Serves one mount as the job of a process."""

from __future__ import annotations

import contextlib
import gc
import os
import select
import signal
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from threading import Thread

import structlog

from holdfast import FileRef, FileStat, Volume
from holdfast.errors import (
    FailedPrecondition,
    NotFound,
    PermissionDenied,
    QuotaExceeded,
    StorageFull,
)
from holdfast_gateways.fuse import mount_points, protocol
from holdfast_gateways.fuse.file_system import FileSystem
from holdfast_gateways.fuse.memory import Budget, evict_inodes
from holdfast_gateways.fuse.mounted import MountedVolume
from holdfast_gateways.fuse.requests import READERS
from holdfast_gateways.runtime.metrics import GatewayMetrics, MetricsEndpoint
from holdfast_kvstore.objects.limits import MOUNT_MEMORY_BYTES
from holdfast_kvstore.runtime.logs import configure_logging
from holdfast_native import FuseSession

_LOG = structlog.get_logger("mount")
_REQUEST_BYTES = 1 << 20
_READ_AHEAD_BYTES = 256 << 10
"""The kernel also reads this much around each fault in a memory map."""
_BACKGROUND_REQUESTS_MAX = 12
_TICK_S = 0.25
_YOUNG_OBJECTS_MAX = 20_000
"""Most of what a mount allocates stays in its caches, so frequent collections find little."""
_NO_INODE = 2**63


@dataclass(frozen=True, slots=True)
class MountConfig:
    """What to mount, and how."""

    prefix: str
    """The directory of the volume that becomes the root: empty, or with a final "/"."""
    mount_point: Path
    read_only: bool
    allow_other: bool
    lock_lease_s: float
    metrics: MetricsEndpoint
    write_back: bool = False
    memory_bytes: int = MOUNT_MEMORY_BYTES
    name_cache_s: float = 0.0


def serve(volume: Volume, config: MountConfig, on_ready: Callable[[bool], None]) -> None:
    """Mounts, and serves until the file system is unmounted or the process gets a signal.

    `on_ready` is told whether the mount is read-only.
    """
    configure_logging()
    position, root = volume.info().position, _root(volume, config.prefix)
    read_only = config.read_only or volume.is_snapshot or not _may_write(volume, config.prefix)
    if root.is_implicit and not read_only:
        with contextlib.suppress(StorageFull, QuotaExceeded, PermissionDenied):
            volume.mkdir(
                config.prefix, exist_ok=True
            )  # so that it stays when its last object is deleted
    mount = MountedVolume(
        volume,
        root,
        position,
        write_back=config.write_back and not read_only,
        budget=Budget(config.memory_bytes),
        name_cache_s=config.name_cache_s,
    )
    metrics = GatewayMetrics("mount", config.metrics)
    metrics.start()
    file_system = FileSystem(mount, config.lock_lease_s, metrics if config.metrics.listen else None)
    readable, writable = _wake_on_signals()
    source = f"holdfast://{volume.name}/{config.prefix}".removesuffix("/")
    session = _mount(file_system, source, config, read_only)

    def run() -> None:
        try:
            session.run()
        finally:
            os.write(writable, b"\0")

    try:
        mount.kernel.start(session)
        _repeat("key", file_system.check_key)
        _repeat("eviction", lambda: evict_inodes(mount.tree, session, mount.budget.names_max))
        Thread(target=run, name="fuse", daemon=True).start()
        mount_points.load_root_attributes(config.mount_point)
        mount_points.set_read_ahead(config.mount_point, _READ_AHEAD_BYTES)
        gc.freeze()
        gc.set_threshold(_YOUNG_OBJECTS_MAX)
        on_ready(read_only)
        _LOG.info("mounted", source=source, at=str(config.mount_point), pid=os.getpid())
        while not select.select([readable], [], [], _TICK_S)[0]:
            file_system.tick()
    finally:
        with contextlib.suppress(OSError):
            session.unmount()
        file_system.close()
        _LOG.info("unmounted", source=source)


def _repeat(name: str, work: Callable[[], None]) -> None:
    """Gives regular work that may wait a thread of its own."""

    def run() -> None:
        while True:
            time.sleep(_TICK_S)
            work()

    Thread(target=run, name=name, daemon=True).start()


def _root(volume: Volume, prefix: str) -> FileStat:
    try:
        return volume.posix.stat(FileRef(prefix))
    except NotFound:
        raise NotFound(
            f"volume {volume.name!r} has no directory {prefix!r}: correct it, or pass --create"
        ) from None


def _may_write(volume: Volume, prefix: str) -> bool:
    """Tries a change that its guard refuses, unless the key's permissions do so first."""
    if any(it != prefix and it.startswith(prefix) for it in volume.permitted_prefixes("create")):
        return True
    try:
        volume.posix.set_attributes(FileRef(prefix, _NO_INODE))
    except PermissionDenied:
        return False
    except (NotFound, StorageFull):
        pass
    return True


def _wake_on_signals() -> tuple[int, int]:
    """Returns a pipe that gets a byte for each signal, whichever thread it is delivered to."""
    readable, writable = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
    signal.set_wakeup_fd(writable)
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        if number == signal.SIGTERM or signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, lambda *_: None)
    return readable, writable


def _mount(
    file_system: FileSystem, source: str, config: MountConfig, read_only: bool
) -> FuseSession:
    mount_points.hold(config.mount_point)
    try:
        return FuseSession(
            str(config.mount_point),
            file_system.dispatch,
            source=source,
            subtype=mount_points.SUBTYPE,
            read_only=read_only,
            allow_other=config.allow_other,
            threads=READERS,
            capabilities=protocol.CAPABILITIES,
            write_bytes_max=_REQUEST_BYTES,
            background_requests_max=_BACKGROUND_REQUESTS_MAX,
        )
    except OSError as error:
        raise FailedPrecondition(
            f"cannot mount at {config.mount_point}: {str(error).strip()}"
        ) from error
