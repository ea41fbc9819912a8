"""`holdfast csi`: runs the CSI driver, which is imported late to keep other commands fast."""

from __future__ import annotations

import os
import re
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Annotated

import typer

from holdfast import Cluster
from holdfast.errors import InvalidArgument, Unsupported
from holdfast_cli.connection import connection_of
from holdfast_gateways.fuse.mount_points import missing_requirement
from holdfast_kvstore.objects.access import split_token
from holdfast_kvstore.security.secret import load_api_key
from holdfast_kvstore.settings.option_parsers import time_option

app = typer.Typer(help="Run a part of the CSI driver for Kubernetes.")
_DRIVER = "csi.holdfast"

Socket = Annotated[Path, typer.Option(help="The Unix socket to listen on.")]
DriverName = Annotated[str, typer.Option(help="The name of the CSIDriver. Never change it.")]
Handover = Annotated[
    float,
    time_option(
        "Take the mounts over from a running mounter, and let the next one do so. After a signal, "
        "wait this long for that before the mounts end.",
        0,
    ),
]
ReadyFile = Annotated[
    Path | None, typer.Option(help="A file to create once no earlier mounter has a mount left.")
]


@app.command("controller")
def controller(context: typer.Context, socket: Socket, driver_name: DriverName = _DRIVER) -> None:
    """Create, expand, snapshot and delete Kubernetes volumes. It needs the tenant's own API key.

    Example: [bold]holdfast csi controller --socket /csi/csi.sock[/]
    """
    from holdfast_gateways.csi.daemon import run_controller

    with _connect(context, driver_name) as cluster:
        run_controller(cluster, driver_name, socket)


@app.command("node")
def node(
    context: typer.Context,
    socket: Socket,
    mounter: Annotated[Path, typer.Option(help="The socket of this node's mounter.")],
    node_name: Annotated[str, typer.Option(help="The name of this node in Kubernetes.")],
    driver_name: DriverName = _DRIVER,
) -> None:
    """Serve the kubelet. It needs the tenant's own API key. Mounts keep working when it stops.

    Example: [bold]holdfast csi node --socket csi.sock --mounter mounter.sock --node-name gpu-1[/]
    """
    from holdfast_gateways.csi.daemon import run_node

    if not node_name:
        raise InvalidArgument("--node-name is empty")
    with _connect(context, driver_name) as cluster:
        run_node(cluster, driver_name, socket, node_name, mounter)


@app.command("mounter")
def mounter(
    context: typer.Context, socket: Socket, handover: Handover = 0.0, ready_file: ReadyFile = None
) -> None:
    """Run this node's mounts. It needs root, and no key.

    Example: [bold]holdfast csi mounter --socket /csi/mounter.sock[/]
    """
    from holdfast_gateways.csi.daemon import run_mounter

    if os.geteuid():
        raise Unsupported("the mounter must run as root, in a privileged container")
    if (missing := missing_requirement()) is not None:
        raise Unsupported("cannot mount, because {}: {}".format(*missing))
    connection = connection_of(context)
    options = [f"--address={connection.required('address')}", f"--ca-cert={connection.ca_file}"]
    run_mounter([*options, f"--deadline={connection.deadline_s}"], socket, handover, ready_file)


def _connect(context: typer.Context, driver_name: str) -> AbstractContextManager[Cluster]:
    if not re.fullmatch(r"[a-z0-9]([a-z0-9.-]{0,61}[a-z0-9])?", driver_name):
        raise InvalidArgument("--driver-name must be a DNS name of up to 63 characters")
    connection = connection_of(context)
    if split_token(load_api_key(connection.required("key"))):
        raise InvalidArgument(
            "the driver needs the tenant's own API key: an access key cannot manage mounts' keys"
        )
    return connection.cluster()
