"""`holdfast up`: runs a whole cluster on this machine."""

from __future__ import annotations

import contextlib
import os
import shlex
from dataclasses import asdict
from pathlib import Path
from threading import Event
from typing import Annotated

import tomli_w
import typer

from holdfast import Context
from holdfast.errors import ConfigInvalid, InvalidArgument
from holdfast.local_cluster import LocalCluster, LocalLayout
from holdfast.local_cluster.directory import write_private
from holdfast.local_cluster.gateway_kinds import GATEWAYS, left_out
from holdfast.local_cluster.stop_signals import StopSignals
from holdfast.local_cluster.supervisor import Supervisor
from holdfast_cli.background import Detached, UpProcess, hold_lock
from holdfast_cli.checks.local_layout import changes_of, check_arenas
from holdfast_cli.commands.running.default_cluster import as_before, default_directory
from holdfast_cli.connection import connection_of
from holdfast_cli.options import path_option, repeatable
from holdfast_cli.output.console import inform, say, styled
from holdfast_kvstore.settings.option_parsers import size_option

_POLL_S = 0.5

Arena = Annotated[
    int,
    size_option(
        "Memory for blocks on each data node, such as 4GiB; a plain number is MiB. It must be "
        "a multiple of 16 MiB.",
        "MiB",
        names=["--arena"],
    ),
]
Flash = Annotated[
    int | None,
    size_option(
        "Size of each data node's flash (SSD) file, such as 16GiB; a plain number is MiB; 0 "
        "means memory only, and no volumes.",
        "MiB",
        names=["--flash"],
        show_default="up to 8GiB, for volumes and durable spaces only",
    ),
]
Data = Annotated[
    Path | None,
    path_option(
        "Directory that keeps the cluster across restarts.", show_default="in ~/.local/share"
    ),
]
Temporary = Annotated[
    bool, typer.Option("--temporary", help="Delete the cluster and its data when it stops.")
]
Serve = Annotated[
    list[str] | None,
    typer.Option(
        help=f"Gateways to run, separated by commas: {', '.join(GATEWAYS)}, or all. "
        "`holdfast env` prints their addresses.",
        metavar="NAMES",
        show_default=False,
    ),
]
Issuers = Annotated[
    list[str] | None, repeatable("--issuer", "An OIDC issuer that roles may trust", "URL")
]
Registries = Annotated[
    list[str] | None, repeatable("--schema-registry", "A registry that topics may use", "URL")
]
ContextOutput = Annotated[
    Path | None,
    path_option(
        "Context file to write, instead of context.toml in ~/.config/holdfast.", show_default=False
    ),
]


def up(
    shared: typer.Context,
    data_nodes: Annotated[
        int, typer.Option("--data-nodes", "-n", help="Number of data nodes.", min=1, max=64)
    ] = 1,
    metadata_nodes: Annotated[
        int, typer.Option("--metadata-nodes", "-m", help="Number of metadata nodes: 1, 3 or 5.")
    ] = 1,
    arena_mib: Arena = 1024,
    flash_mib: Flash = None,
    data: Data = None,
    temporary: Temporary = False,
    tenant: Annotated[str, typer.Option(help="Name of the first tenant.")] = "local",
    rdma_device: Annotated[
        str, typer.Option(help="Serve RDMA on this device; clients must name it too.")
    ] = "",
    serve: Serve = None,
    issuers: Issuers = None,
    schema_registries: Registries = None,
    context: ContextOutput = None,
    detach: Annotated[
        bool,
        typer.Option(
            "--detach", "-d", help="Return once the cluster is ready, and leave it running."
        ),
    ] = False,
) -> None:
    """Run a cluster on this machine until Ctrl-C.

    A daemon that exits is restarted, unless it is a data node that was removed. Tenants, spaces
    and volumes survive a restart; with --flash, so do cache blocks. With --detach, the cluster
    runs until `holdfast down`.

    Examples: [bold]holdfast up --detach[/], [bold]holdfast up -n 4 -m 3 --data ~/holdfast[/]
    """
    layout = LocalLayout(
        data_nodes=data_nodes,
        metadata_nodes=metadata_nodes,
        arena_mib=arena_mib,
        flash_mib=flash_mib or 0,
        durable_flash=flash_mib is None,
        tenant=tenant,
        rdma_device=rdma_device,
        serve=serve or (),
        issuers=[{"url": url} for url in issuers or ()],
        schema_registries=schema_registries or (),
    )
    if temporary and data is not None:
        raise InvalidArgument("--data keeps the cluster, and --temporary deletes it: pass only one")
    file = ContextFile(context or connection_of(shared).context_path or Context.default_path())
    if data is None and not temporary:
        data = default_directory(file.path)
        layout = as_before(layout, data, _options_given(shared))
    check_arenas(layout)
    for reason in left_out(serve or ()):
        say(f"left out: {reason}")
    _report_running(Context.load(file.path), data)
    _run(layout, data, file, Detached() if detach else None)


def _options_given(shared: typer.Context) -> set[str]:
    sources = {name: shared.get_parameter_source(name) for name in shared.params}
    return {name for name, source in sources.items() if source and source.name != "DEFAULT"}


def _report_running(current: Context, data: Path | None) -> None:
    """Warns if `current` points to a running local cluster whose directory is not `data`."""
    directory = Path(current.secret.removeprefix("file:")).parent
    if not current.secret.startswith("file:") or (data and data.resolve() == directory):
        return
    with contextlib.suppress(OSError), contextlib.closing(UpProcess(directory)) as process:
        if process.pid() is not None:
            say(
                f"a cluster is already running at {current.address}, and this starts a second "
                f"one; `holdfast down --data {shlex.quote(str(directory))}` stops the first"
            )


def _run(
    layout: LocalLayout, data: Path | None, file: ContextFile, detached: Detached | None
) -> None:
    signals = StopSignals()
    cluster = LocalCluster(layout, data)
    changes = list(changes_of(layout, data))
    cleanup = contextlib.ExitStack()
    is_first_step = True

    def report(step: str) -> None:
        nonlocal is_first_step
        # Lock the directory at the first step. By then, `cluster.start` has found it unused.
        if is_first_step:
            is_first_step = False
            cleanup.callback(os.close, hold_lock(cluster.directory))
            for change in changes:
                say(change)
        say(step)

    with signals.installed(), cleanup:
        cluster.start(report, signals.interruptible)
        cleanup.callback(file.restore, keep=data is not None)
        cleanup.callback(cluster.stop)
        if data is None:
            say("this cluster is temporary: its data is deleted when it stops")
        else:
            say(f"its data is kept in {cluster.directory}")
        _announce(cluster, file, "Ctrl-C" if detached is None else "`holdfast down`")
        if detached is not None:
            detached.leave_terminal(cluster.directory / "up.log")
        _supervise(cluster, signals)
        with contextlib.suppress(OSError):  # The terminal may have been closed.
            say("stopping")


def _announce(cluster: LocalCluster, file: ContextFile, how_to_stop: str) -> None:
    key_path = cluster.directory / "tenant.key"
    replaced = file.write(
        Context(
            address=cluster.address,
            tenant=cluster.tenant,
            key=f"file:{key_path}",
            secret=f"file:{cluster.secret_path}",
        )
    )
    say(styled("ready", "bold green", f" at {cluster.address}, tenant {cluster.tenant}"))
    if "console" in cluster.gateways:
        url = f"http://{cluster.gateway_address('console')}"
        say(f"console at {url}: to see your volumes, log in with the key in {key_path}")
        say("to see nodes and tenants there, log in with the token of `holdfast admin-token`")
    if replaced is not None:
        say(
            f"this replaces the context of the cluster at {replaced.address or 'no address'} "
            f"until this cluster stops (backup: {file.backup}); pass --context FILE to avoid that"
        )
    say(f"context file {file.path}: try `holdfast status`; {how_to_stop} stops the cluster")


def _supervise(cluster: LocalCluster, signals: StopSignals) -> None:
    gateways = cluster.gateways.values()
    supervisor = Supervisor(cluster.members, cluster.data_nodes, inform, gateways=gateways)
    pause = Event()
    with contextlib.suppress(KeyboardInterrupt):
        while True:
            with signals.interruptible():
                pause.wait(_POLL_S)
            supervisor.look()


def store_context(context: Context, path: Path) -> None:
    """Writes a context file with permissions for its owner only."""
    path.parent.mkdir(parents=True, exist_ok=True)
    write_private(path, tomli_w.dumps(asdict(context)).rstrip("\n"))


class ContextFile:
    """The context file, which lets commands reach a running local cluster without options.

    If the file held another cluster's context, that context is saved in a backup file while the
    local cluster runs. It is therefore not lost if this process crashes.
    """

    def __init__(self, path: Path) -> None:
        """Raises ConfigInvalid if the file exists and is not a context file."""
        Context.load(path)
        self.path = path
        self.backup: Path | None = None
        self._written: Context | None = None
        self._replaced = Context()

    def write(self, context: Context) -> Context | None:
        """Writes the file. Returns the context of another cluster that it replaces, if any."""
        found = Context.load(self.path)
        # A context with the same secret file is from an earlier run of this cluster.
        replaces = found.secret != context.secret and _is_usable(found)
        if replaces:
            self._replaced = found
            self.backup = self.path.with_name(f"{self.path.name}.{os.urandom(4).hex()}.bak")
            self.backup.touch(0o600, exist_ok=False)
            self.backup.write_bytes(self.path.read_bytes())
        self._written = context
        store_context(context, self.path)
        return found if replaces else None

    def restore(self, keep: bool) -> None:
        """Restores the context that `write` replaced. If there was none, deletes the file, unless
        `keep` is set.

        If someone has changed the file since `write`, it is left alone. The backup file then stays
        too, unless the cluster that it points to has been deleted.
        """
        backup = self.backup if self.backup is not None and self.backup.exists() else None
        if backup is not None and not _is_usable(self._replaced):
            backup.unlink()
            backup = None
        if not self._is_unchanged():
            return
        if backup is not None:
            self.path.write_bytes(backup.read_bytes())
            backup.unlink()
        elif not keep:
            self.path.unlink()

    def _is_unchanged(self) -> bool:
        try:
            return Context.load(self.path) == self._written
        except ConfigInvalid:
            return False


def _is_usable(context: Context) -> bool:
    """Whether a context is not empty, and the key and secret files that it names still exist."""
    named = (one[5:] for one in (context.key, context.secret) if one.startswith("file:"))
    return context != Context() and all(Path(path).exists() for path in named)
