"""`holdfast mount` and `holdfast umount`."""

from __future__ import annotations

import dataclasses
import os
import sys
import tempfile
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any

import typer

from holdfast import Cluster, Timeouts
from holdfast.errors import InvalidArgument, NotFound
from holdfast_cli.background import Detached
from holdfast_cli.connection import ConnectionOptions, connection_of
from holdfast_cli.files.links import followed
from holdfast_cli.files.name_guard import NameGuard
from holdfast_cli.files.store import parse_url
from holdfast_cli.options import MetricsListen, MetricsToken, home_expanded, path_option
from holdfast_cli.output.console import inform
from holdfast_gateways.fuse import mount_points
from holdfast_gateways.fuse.config import MountConfig
from holdfast_gateways.fuse.ownership import Ownership
from holdfast_gateways.runtime.metrics import MetricsEndpoint
from holdfast_kvstore.objects.limits import MOUNT_MEMORY_BYTES, MOUNT_MEMORY_BYTES_MIN
from holdfast_kvstore.settings.option_parsers import size_option, time_option

_SECONDS_MAX = 600.0
_EXIT_S = 10.0
_ID_MAX = 2**32 - 2


def _id_option(text: str) -> Any:
    def parse(given: str) -> int:
        if not (given.isascii() and given.isdigit() and int(given) <= _ID_MAX):
            raise typer.BadParameter(f"it must be a number from 0 to {_ID_MAX}")
        return int(given)

    return typer.Option(help=text, parser=parse, metavar="ID")


Directory = Annotated[Path, typer.Argument(help="The mount point.", callback=home_expanded)]
WriteBack = Annotated[
    bool,
    typer.Option(
        "--write-back",
        help="Commit changes in batches, up to a second late. fsync and other clients wait "
        "for them.",
    ),
]
Timeout = Annotated[
    float,
    time_option("How long a call waits for an unavailable cluster before it fails with EIO.", 1),
]
LockLease = Annotated[
    float, time_option("How long this mount's file locks outlast it if it dies or is cut off.", 1)
]
Memory = Annotated[
    int, size_option("For the mount's caches and buffered writes.", least=MOUNT_MEMORY_BYTES_MIN)
]
NameCache = Annotated[
    float,
    time_option(
        "How long the kernel keeps names while the mount has no lease. An open may then miss a "
        "rename by another client.",
        0,
    ),
]
Log = Annotated[
    Path | None,
    path_option("The log of a background mount. By default ~/.local/state/holdfast/mount.log."),
]
Replace = Annotated[
    bool,
    typer.Option(
        "--replace",
        help="Take over from the process that serves this mount. Open files and locks go on.",
    ),
]
Uid = Annotated[int | None, _id_option("Present all files with this owner.")]
Gid = Annotated[int | None, _id_option("Present all files with this group.")]
SharedGid = Annotated[
    int | None, _id_option("As --gid, and let that group read and write the files of other groups.")
]
# The CSI driver passes these two hidden options.
HandoverSocket = Annotated[Path | None, typer.Option(hidden=True)]
Label = Annotated[str, typer.Option(hidden=True)]


def mount(
    context: typer.Context,
    url: Annotated[str, typer.Argument(help="The volume or snapshot, or a directory in it.")],
    directory: Directory,
    foreground: Annotated[
        bool, typer.Option("--foreground", "-f", help="Stay in the terminal, and log to it.")
    ] = False,
    read_only: Annotated[bool, typer.Option("--read-only", help="Refuse changes.")] = False,
    allow_other: Annotated[
        bool, typer.Option("--allow-other", help="Let other users in, as the modes permit.")
    ] = False,
    create: Annotated[
        bool, typer.Option("--create", help="Create the volume and its directory if missing.")
    ] = False,
    write_back: WriteBack = False,
    timeout: Timeout = 120.0,
    lock_lease: LockLease = 15.0,
    log: Log = None,
    metrics_listen: MetricsListen = None,
    metrics_token: MetricsToken = None,
    memory: Memory = MOUNT_MEMORY_BYTES,
    name_cache: NameCache = 0.0,
    replace: Replace = False,
    uid: Uid = None,
    gid: Gid = None,
    shared_gid: SharedGid = None,
    handover_socket: HandoverSocket = None,
    label: Label = "",
) -> None:
    """Mount a volume as a directory.

    A snapshot, or a volume that the key may not write, is mounted read-only.

    Example: [bold]holdfast mount holdfast://datasets/images images[/]
    """
    name, path = parse_url(url)
    if max(timeout, lock_lease, name_cache) > _SECONDS_MAX:
        raise InvalidArgument("--timeout, --lock-lease and --name-cache can be at most 10m")
    if foreground and log is not None:
        raise InvalidArgument("with --foreground the log goes to standard error: omit --log")
    config = MountConfig(
        prefix=path.removesuffix("/") + "/" if path else "",
        metrics=MetricsEndpoint(metrics_listen, metrics_token),
        mount_point=mount_points.prepare(directory, may_be_served=replace),
        read_only=read_only,
        allow_other=allow_other,
        lock_lease_s=lock_lease,
        write_back=write_back,
        memory_bytes=memory,
        name_cache_s=name_cache,
        ownership=Ownership(uid, gid, shared_gid),
        replaces=replace,
        handover_socket=handover_socket,
        label=label,
    )
    log_path = None if foreground else _prepared_log(log)
    _check_not_covered(config.mount_point, log_path)
    detached = None if foreground else Detached()

    def on_ready(is_read_only: bool) -> None:
        if detached is not None and log_path is not None:
            how = " read-only" if is_read_only else ""
            # Programs may already use the mount, so keep it even if the terminal has closed.
            with suppress(OSError, SystemExit):
                inform(f"mounted {url}{how} at {directory}; the log is {log_path}")
            with suppress(BrokenPipeError):
                detached.leave_terminal(log_path)

    _serve(connection_of(context), name, config, create, timeout, on_ready)


def _serve(
    connection: ConnectionOptions,
    name: str,
    config: MountConfig,
    create: bool,
    timeout_s: float,
    on_ready: Callable[[bool], None],
) -> None:
    from holdfast_gateways.fuse.daemon import serve  # Only this command needs it.

    # Connect twice. The first connection has the short --deadline, so it reports a wrong address or
    # key quickly. The second serves the mount, and has these longer timeouts.
    patient = Timeouts(metadata_s=timeout_s, file_s=timeout_s)
    with connection.cluster(protocol="mount") as cluster:
        prefix = _open_source(cluster, name, config.prefix, create, config.read_only)
    with connection.cluster(timeouts=patient, protocol="mount") as cluster:
        volume = cluster.volume(name)
        # Leave the working directory, so that its file system can still be unmounted.
        os.chdir("/")
        serve(volume, dataclasses.replace(config, prefix=prefix), on_ready)
        # Exit without joining the threads, which may still serve open files of a detached mount.
        sys.stderr.flush()
        os._exit(0)


def _open_source(cluster: Cluster, name: str, prefix: str, create: bool, read_only: bool) -> str:
    """Returns the directory to mount, which is where the symbolic links in `prefix` lead."""
    try:
        volume = cluster.volume(name)
    except NotFound:
        if not create:
            raise
        volume = cluster.volume(name, create=True)
    prefix = followed(volume, prefix, to_write=not (read_only or volume.is_snapshot))
    if create and prefix and not volume.exists(prefix):
        NameGuard(volume).check(prefix)
        volume.mkdir(prefix[:-1])
    return prefix


def _prepared_log(log: Path | None) -> Path:
    if log is None:
        state = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local/state")
        log = state / "holdfast/mount.log"
        log.parent.mkdir(parents=True, exist_ok=True)
    os.close(os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600))
    return log.absolute()


def _check_not_covered(point: Path, log: Path | None) -> None:
    """Refuses a mount point that would hide the mount's own log, temporary files or Python. The
    process would deadlock when it accessed them through its own mount."""
    needed = {
        "its log: pass --log": log,
        "its temporary files: set TMPDIR": Path(tempfile.gettempdir()),
        "its Python installation: choose another directory": Path(sys.prefix),
    }
    for what, path in needed.items():
        if path is not None and path.resolve().is_relative_to(point):
            raise InvalidArgument(
                f"a mount at {point} would hide {path}, which it needs for {what}"
            )


def umount(
    directory: Directory,
    lazy: Annotated[
        bool, typer.Option("--lazy", help="Detach it although it is in use. Open files go on.")
    ] = False,
    force: Annotated[
        bool, typer.Option("--force", help="Detach it, and fail the calls on its open files.")
    ] = False,
) -> None:
    """Unmount a volume, even if the process that served the mount was killed.

    Example: [bold]holdfast umount images[/]
    """
    if not mount_points.unmount(directory, lazy=lazy, force=force, wait_s=_EXIT_S):
        inform(
            f"{directory} is unmounted, but its process still runs: a container may have a copy "
            "of the mount, or the cluster is unavailable. It ends by itself."
        )
