"""`holdfast validate`: accepts or rejects a deployed cluster."""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from holdfast import Context, Tls
from holdfast.errors import InvalidArgument
from holdfast.local_cluster.daemon_configs import loopback
from holdfast.local_cluster.gateway_kinds import GATEWAYS
from holdfast_cli.checks.finding import finding_values, show_findings
from holdfast_cli.connection import ConnectionOptions, connection_of
from holdfast_cli.exit_codes import ExitCode
from holdfast_cli.options import AsJson, path_option, repeatable
from holdfast_cli.output.console import counted, print_json, say, styled, table
from holdfast_kvstore.settings.addresses import split_address
from holdfast_kvstore.settings.option_parsers import time_option

if TYPE_CHECKING:
    from holdfast_cli.deploy.inventory import Inventory
    from holdfast_cli.validation.run import Report

_COLUMNS = {
    "put_bytes_per_s": "put",
    "get_bytes_per_s": "get",
    "get_p50_ms": "get p50",
    "get_p99_ms": "get p99",
    "durable_put_p50_ms": "durable put p50",
}
Gateways = Annotated[
    list[str] | None, repeatable("--gateway", "A further gateway, as NAME=HOST:PORT", "GATEWAY")
]
GatewayCa = Annotated[Path | None, path_option("The gateways' CA, if it is not the cluster's.")]
DataNodes = Annotated[int, typer.Option(help="Data nodes that must have joined.", min=0)]
Rdma = Annotated[
    bool, typer.Option("--rdma", help="Measure RDMA instead of TCP, and require it of each node.")
]
Duration = Annotated[float, time_option("Measuring time for each node.", 0, names=["--duration"])]
Wait = Annotated[float, time_option("How long daemons may take to start.", 0)]
OutlierFactor = Annotated[
    float, typer.Option(help="An outlier is this many times slower than the others.", min=1.1)
]
RejectOutliers = Annotated[
    bool, typer.Option("--reject-outliers", help="Treat an outlier as a problem.")
]
CleanUp = Annotated[
    bool, typer.Option("--clean-up", help="Only delete what killed validations have left.")
]


def validate(
    context: typer.Context,
    gateways: Gateways = None,
    gateway_ca_cert: GatewayCa = None,
    data_nodes: DataNodes = 0,
    rdma: Rdma = False,
    seconds: Duration = 1.0,
    wait: Wait = 30.0,
    outlier_factor: OutlierFactor = 3.0,
    reject_outliers: RejectOutliers = False,
    clean_up: CleanUp = False,
    as_json: AsJson = False,
) -> None:
    """Accept or reject a cluster: exercise every protocol, and measure each data node.

    It needs the cluster secret. With the context of `holdfast init` or `holdfast up`, it knows
    which daemons to expect. It works as a temporary tenant, which it deletes even when it is
    interrupted. The exit status is 6 if there is a problem.

    Example: [bold]holdfast validate --context cluster/context.toml[/]
    """
    # These modules are imported late, so that other commands start faster.
    from holdfast_cli.validation.run import Plan, Validation
    from holdfast_cli.validation.scratch import remove_tenant, scratch_tenants

    connection = connection_of(context)
    if gateway_ca_cert is not None:
        Tls(gateway_ca_cert).credentials()
    with connection.admin() as admin:
        if clean_up:
            names = scratch_tenants(admin)
            for name in names:
                remove_tenant(connection, admin, name, "")
            if as_json:
                print_json({"deleted_tenants": names})
            else:
                say(f"deleted {counted(len(names), 'tenant')}")
            return
        plan = Plan(
            inventory=_inventory(connection, gateways or []),
            data_nodes=data_nodes,
            gateway_ca_file=str(gateway_ca_cert or connection.ca_file),
            transport="rdma" if rdma else "tcp",
            seconds_per_node=seconds,
            wait_s=wait,
            outlier_factor=outlier_factor,
            reject_outliers=reject_outliers,
        )
        report = Validation(connection, admin, plan).run()
    _show(report, as_json)
    if not report.is_accepted:
        raise typer.Exit(ExitCode.UNHEALTHY)


def _inventory(connection: ConnectionOptions, further_gateways: list[str]) -> Inventory:
    from holdfast_cli.deploy.inventory import INVENTORY_FILE, Inventory, read_inventory

    inventory = Inventory()
    pairs: list[tuple[str, str]] = []
    # `holdfast up` keeps the secret in the cluster's directory.
    folder = Path(connection.secret.removeprefix("file:")).absolute().parent
    beside_context = (connection.context_path or Context.default_path()).with_name(INVENTORY_FILE)
    if connection.address_from is not None and beside_context.exists():
        inventory = read_inventory(beside_context)
    elif connection.secret.startswith("file:") and (folder / "cluster.json").exists():
        stored = json.loads((folder / "cluster.json").read_text())
        ports = stored["ports"].get("gateways", {})
        pairs += [(name, loopback(ports[name])) for name in stored["layout"].get("serve", ())]
    pairs += [(name, one) for name, addresses in inventory.gateways.items() for one in addresses]
    pairs += [(text.partition("=")[0], text.partition("=")[2]) for text in further_gateways]
    gateways: dict[str, tuple[str, ...]] = {}
    for name, address in dict.fromkeys(pairs):
        if name not in GATEWAYS:
            raise InvalidArgument(
                f"{name!r} is not a gateway: write NAME=HOST:PORT, with {', '.join(GATEWAYS)}"
            )
        try:
            if "/" in split_address(address)[0]:
                raise ValueError(f"{address!r} is a URL, not host:port")
        except ValueError as error:
            raise InvalidArgument(f"the {name} gateway's address {error}") from None
        gateways[name] = (*gateways.get(name, ()), address)
    return inventory.model_copy(update={"gateways": gateways})


def _show(report: Report, as_json: bool) -> None:
    from holdfast_cli.validation.measurement import format_value

    if as_json:
        findings = finding_values(report.findings)
        print_json({"accepted": report.is_accepted, "findings": findings, "nodes": report.nodes})
        return
    if report.nodes:
        rows = [
            (node["id"], node["address"], *(format_value(key, node[key]) for key in _COLUMNS))
            for node in report.nodes
        ]
        table(("node", "address", *_COLUMNS.values()), rows)
        say("")
    show_findings(report.findings)
    verdict = ("accepted", "bold green") if report.is_accepted else ("rejected", "bold red")
    say(styled(f"The cluster is {verdict[0]}.", verdict[1]))
