"""The main loop of a process that serves one mount."""

from __future__ import annotations

import contextlib
import gc
import os
import select
import signal
import time
from collections.abc import Callable
from threading import Thread

import structlog

from holdfast import FileRef, FileStat, Volume
from holdfast.errors import (
    FailedPrecondition,
    HoldfastError,
    NotFound,
    PermissionDenied,
    QuotaExceeded,
    StorageFull,
)
from holdfast_gateways.fuse import mount_points, protocol
from holdfast_gateways.fuse.config import MountConfig
from holdfast_gateways.fuse.connection import Connection, start_reading
from holdfast_gateways.fuse.file_system import FileSystem
from holdfast_gateways.fuse.handover import channel
from holdfast_gateways.fuse.handover.predecessor import hand_over
from holdfast_gateways.fuse.handover.successor import take_over
from holdfast_gateways.fuse.memory import Budget, evict_inodes
from holdfast_gateways.fuse.mounted import MountedVolume
from holdfast_gateways.fuse.requests import READERS
from holdfast_gateways.runtime.metrics import GatewayMetrics
from holdfast_gateways.runtime.presence import Presence
from holdfast_kvstore.runtime.files import raise_descriptor_limit
from holdfast_kvstore.runtime.logs import configure_logging
from holdfast_native import FuseSession
from holdfast_proto import handover_pb2 as pb

_LOG = structlog.get_logger("mount")
_REQUEST_BYTES = 1 << 20
_READ_AHEAD_BYTES = 256 << 10
"""The kernel's read-ahead. It also reads this much around each fault in a memory map."""
_BACKGROUND_REQUESTS_MAX = 12
_TICK_S = 0.25
_YOUNG_OBJECTS_MAX = 20_000
"""The garbage collector's threshold. It is high, as most objects live on in the mount's caches."""
_NO_INODE = 2**63
_HANDOVER_FORMAT = 1


def serve(volume: Volume, config: MountConfig, on_ready: Callable[[bool], None]) -> None:
    """Mounts the volume, and serves it until an unmount, a handover or a signal.

    `on_ready` receives whether the mount is read-only. The process must exit when this returns.
    """
    configure_logging()
    # Raise the limit on descriptors, because each open file that is unlinked may need one.
    raise_descriptor_limit()
    with contextlib.closing(Presence(volume)):
        _serve(volume, config, on_ready)


def _serve(volume: Volume, config: MountConfig, on_ready: Callable[[bool], None]) -> None:
    mount, terms = _open(volume, config)
    metrics = GatewayMetrics("mount", config.metrics)
    file_system = FileSystem(mount, config.lock_lease_s, metrics if config.metrics.listen else None)
    signals, wake = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
    source = f"holdfast://{volume.name}/{config.prefix}".removesuffix("/")

    def start(target: str | tuple[int, int], capabilities: int) -> FuseSession:
        session = FuseSession(
            target,
            file_system.dispatch,
            source=f"{source}#{config.label}" if config.label else source,
            subtype=mount_points.SUBTYPE,
            read_only=terms.read_only,
            allow_other=config.allow_other,
            threads=READERS,
            capabilities=capabilities,
            write_bytes_max=_REQUEST_BYTES,
            background_requests_max=_BACKGROUND_REQUESTS_MAX,
        )
        mount.kernel.start(session)
        start_reading(session, lambda: os.write(wake, b"\0"))
        return session

    if mounted := mount_points.find(config.mount_point) if config.replaces else None:
        config.metrics.check()
        address = channel.address_of(mounted.device, config.handover_socket)
        connection = take_over(address, terms, mounted, file_system, start, _ignore_signals)
        _catch_signals(wake)
        try:
            metrics.start()
        except HoldfastError as error:  # Carry on: this process already serves the mount.
            _LOG.error("cannot serve metrics", error=str(error))
    else:
        metrics.start()
        _catch_signals(wake)
        connection = _mount(config, start, is_snapshot=volume.is_snapshot)
    is_handed_over = False
    try:
        _repeat("key", file_system.follower.check_key)
        _repeat("changes", file_system.follower.follow_changes)
        session, names_max = connection.session, mount.budget.names_max
        _repeat("eviction", lambda: evict_inodes(mount.tree, session, names_max))
        gc.freeze()
        gc.set_threshold(_YOUNG_OBJECTS_MAX)
        on_ready(terms.read_only)
        at = str(config.mount_point)
        _LOG.info("mounted", source=source, at=at, pid=os.getpid(), took_over=bool(mounted))
        is_handed_over = _run(connection, file_system, terms, signals, metrics)
    finally:
        if not is_handed_over:
            connection.unmount()
            file_system.close()
        _LOG.info("handed over" if is_handed_over else "unmounted", source=source)


def _run(
    connection: Connection,
    file_system: FileSystem,
    terms: pb.Terms,
    signals: int,
    metrics: GatewayMetrics,
) -> bool:
    """Returns True when a successor has taken over, or False when a byte arrives on `signals`."""
    events, listener = select.poll(), connection.listener
    events.register(signals, select.POLLIN)
    if listener is not None:
        listener.setblocking(False)
        events.register(listener, select.POLLIN)
    while signals not in (ready := dict(events.poll(_TICK_S * 1000))):
        if ready and listener is not None:
            with contextlib.suppress(OSError), listener.accept()[0] as peer:
                if hand_over(peer, terms, connection, file_system):
                    metrics.stop()
                    return True
        file_system.tick()
    return False


def _open(volume: Volume, config: MountConfig) -> tuple[MountedVolume, pb.Terms]:
    position, root = volume.info().position, _root(volume, config.prefix)
    read_only = config.read_only or volume.is_snapshot or not _may_write(volume, config.prefix)
    if root.is_implicit and not read_only:
        with contextlib.suppress(StorageFull, QuotaExceeded, PermissionDenied):
            # Make the root explicit, so that it stays when its last object is deleted.
            volume.mkdir(config.prefix, exist_ok=True)
    mount = MountedVolume(
        volume,
        root,
        position,
        write_back=config.write_back and not read_only,
        ownership=config.ownership,
        budget=Budget(config.memory_bytes),
        name_cache_s=config.name_cache_s,
    )
    return mount, pb.Terms(
        format=_HANDOVER_FORMAT,
        volume=f"{volume.global_id} {volume.name}",
        directory=config.prefix,
        read_only=read_only,
        allow_other=config.allow_other,
        write_back=mount.write_back,
    )


def _repeat(name: str, work: Callable[[], None]) -> None:
    """Calls `work` at every tick, in its own thread because it may block."""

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
    """Returns whether the key may write. To find out without changing anything, it tries to set the
    attributes of an inode that cannot exist."""
    if any(it != prefix and it.startswith(prefix) for it in volume.permitted_prefixes("create")):
        return True
    try:
        volume.posix.set_attributes(FileRef(prefix, _NO_INODE))
    except PermissionDenied:
        return False
    except (NotFound, StorageFull):
        pass
    return True


def _ignore_signals() -> None:
    """Ignores stop signals. A signal that was meant to cancel a handover may arrive after the
    handover, and must not end the mount."""
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        if number == signal.SIGTERM or signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, lambda *_: None)


def _catch_signals(pipe: int) -> None:
    """Makes each signal write a byte to `pipe`, whichever thread it is delivered to."""
    signal.set_wakeup_fd(pipe)
    _ignore_signals()


def _mount(
    config: MountConfig, start: Callable[[str, int], FuseSession], *, is_snapshot: bool
) -> Connection:
    # Nobody can change a snapshot, so the kernel's own locks suffice for it.
    flags = protocol.CAPABILITIES | (0 if is_snapshot else protocol.LOCKS)
    covered, listener = mount_points.hold(config.mount_point), None
    try:
        session = start(str(config.mount_point), flags)
    except OSError as error:
        raise FailedPrecondition(
            f"cannot mount at {config.mount_point}: {str(error).strip()}"
        ) from error
    if (mounted := mount_points.find(config.mount_point)) is None:
        raise FailedPrecondition(f"{config.mount_point} was unmounted while the mount started")
    try:
        listener = channel.listen(channel.address_of(mounted.device, config.handover_socket))
    except OSError as error:
        _LOG.warning("no other process can take this mount over", error=str(error))
    mount_points.load_root_attributes(config.mount_point)
    mount_points.set_read_ahead(config.mount_point, _READ_AHEAD_BYTES)
    return Connection(session, mounted, flags, covered, listener)
