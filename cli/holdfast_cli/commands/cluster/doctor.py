"""`holdfast doctor`: checks this machine and the cluster, and suggests fixes."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from holdfast.errors import HoldfastError
from holdfast.rdma import check_ports
from holdfast_cli import checks
from holdfast_cli.checks import Finding, Level
from holdfast_cli.checks.finding import finding_values, note, show_findings
from holdfast_cli.connection import ConnectionOptions, connection_of
from holdfast_cli.exit_codes import ExitCode
from holdfast_cli.options import AsJson, path_option
from holdfast_cli.output.console import print_json

_INSTALLED = Path("/etc/holdfast")


def doctor(
    context: typer.Context,
    flash: Annotated[Path, path_option("Directory intended for a flash (SSD) file.")] = Path(),
    node_configs: Annotated[
        Path | None,
        path_option(
            "Directory with the datanode*.toml files of this host's data nodes.",
            show_default=str(_INSTALLED),
        ),
    ] = None,
    rdma_device: Annotated[
        str, typer.Option(help="RDMA ports or a map by GPU, to show each GPU's choice with them.")
    ] = "",
    as_json: AsJson = False,
) -> None:
    """Check memory, limits, io_uring, direct I/O, RDMA, GPU, FUSE, clock, ports and the cluster.

    The exit status is 6 if there is a problem. Notes are only advice.

    Example: [bold]holdfast doctor[/]
    """
    connection = connection_of(context)
    connection.check_context()
    check_ports(rdma_device)
    found = _examine(connection, flash, rdma_device)
    found += [*_examine_nodes(node_configs), *_ask(connection)]
    if as_json:
        print_json(finding_values(found))
    else:
        show_findings(found)
    if any(one.level is Level.PROBLEM for one in found):
        raise typer.Exit(ExitCode.UNHEALTHY)


def _examine(connection: ConnectionOptions, flash: Path, rdma_device: str) -> list[Finding]:
    return [
        *checks.check_memory(),
        *checks.check_limits(),
        *checks.check_huge_pages(),
        *checks.check_io_uring(),
        *checks.check_direct_io(flash),
        *checks.check_rdma(),
        *checks.check_gpu(rdma_device=rdma_device),
        *checks.check_fuse(),
        *checks.check_clock(),
        *checks.check_ports(),
        *checks.check_reachable(connection.address, connection.ca_file),
    ]


def _examine_nodes(folder: Path | None) -> list[Finding]:
    from holdfast_cli.checks.data_nodes import check_data_nodes

    found = check_data_nodes(folder or _INSTALLED)
    if folder is not None and not found:
        return [note("data nodes", f"{folder} has no datanode*.toml", "correct --node-configs")]
    return found


def _ask(connection: ConnectionOptions) -> list[Finding]:
    if not (connection.address and connection.secret):
        return []
    found: list[Finding] = []
    try:
        with connection.admin() as admin:
            found += checks.check_problems(admin)  # These often explain why the next checks fail.
            found += checks.check_redundancy(admin)
            found += checks.check_weak_data(admin)
            found += checks.check_durable_capacity(admin)
            found += checks.check_connections(admin)
            found += checks.check_accounts(admin.list_tenants())
    except HoldfastError as error:
        why = f"could not be checked: {error.message}"
        found.append(note("spaces", why, "see the cluster's findings above"))
    return found
