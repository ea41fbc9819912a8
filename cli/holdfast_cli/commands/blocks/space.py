"""`holdfast space`: manages a tenant's spaces."""

from __future__ import annotations

import re
from typing import Annotated

import typer

from holdfast.errors import NotFound
from holdfast_cli.connection import connection_of
from holdfast_cli.options import AcceptFewHosts, AsJson, Yes, confirm_unless
from holdfast_cli.output import cache_curve
from holdfast_cli.output.console import (
    fields_of,
    human_bytes,
    human_time,
    inform,
    out,
    print_json,
    print_listing,
    say,
    table,
)
from holdfast_kvstore.checks import check_lookup_name
from holdfast_kvstore.settings.option_parsers import size_option, time_option
from holdfast_proto import meta_pb2 as pb

app = typer.Typer(help="Manage spaces, the KV namespaces of a tenant.")
Name = Annotated[str, typer.Argument(help="The space's name.")]
BlockSize = Annotated[
    int,
    size_option(
        "Size of every block, such as 2MiB; at most 16 MiB for each data shard.",
        least=1,
        names=["--block-size"],
    ),
]
TimeToLive = Annotated[
    int | None,
    time_option("Time from a block's write until it expires, such as 12h; by default 0: never."),
]
_COLUMNS = ("space", "number", "block", "class", "redundancy", "ttl", "priority", "fingerprint")
_USAGE_COLUMNS = ("memory used", "flash used")
_DIGEST_FIRST = re.compile(r"sha256:[0-9a-f]{64}(?![0-9a-f])")
"""Matches the digest with which an inference engine's integration starts a fingerprint."""
_DIGEST_SHOWN = len("sha256:") + 12
_TEXT_SHOWN = 24


@app.command("create")
def create(
    context: typer.Context,
    name: Name,
    block_bytes: BlockSize,
    redundancy: Annotated[
        str | None,
        typer.Option(
            help='"single", "mirror:2" for 2 replicas, "ec:4+2" for 4 data and 2 parity shards, '
            'or "auto" to choose from the number of hosts.',
            show_default="single",
        ),
    ] = None,
    ttl: TimeToLive = None,
    priority: Annotated[
        int | None, typer.Option(help="From 0, the default, to 255; higher is evicted later.")
    ] = None,
    fingerprint: Annotated[
        str, typer.Option(help="Identifies the model, layout and data type of the blocks.")
    ] = "",
    storage_class: Annotated[
        str | None,
        typer.Option(
            help='"cache", or "durable" for blocks that are synced and never evicted.',
            show_default="cache",
        ),
    ] = None,
    write_quorum: Annotated[
        int,
        typer.Option(help="Nodes that must sync a durable block; 0 means all."),
    ] = 0,
    force: AcceptFewHosts = False,
) -> None:
    """Create a space, or check that it exists with these properties.

    Examples: [bold]holdfast space create llama-3-8b --block-size 2MiB --ttl 12h[/],
    [bold]holdfast space create kept --block-size 4MiB --redundancy ec:4+2
    --storage-class durable[/]
    """
    with connection_of(context).cluster() as cluster:
        space = cluster.space(
            name,
            block_bytes=block_bytes,
            redundancy=redundancy,
            ttl=ttl,
            priority=priority,
            fingerprint=fingerprint,
            storage_class=storage_class,
            write_quorum=write_quorum or None,
            create=True,
            force=force,
        )
        say(f"space {space.name} is ready, with blocks of {human_bytes(space.block_bytes)}")
        survival = space.fault_tolerance
        if survival is not None and not survival.is_whole:
            say(f"{survival}")


@app.command("list")
def list_spaces(
    context: typer.Context,
    all_tenants: Annotated[
        bool, typer.Option("--all-tenants", "-A", help="List every tenant's spaces (operators).")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """List a tenant's spaces, with their usage on all data nodes.

    With the cluster secret, the tenant's key is not needed. The table shortens long fingerprints.

    Examples: [bold]holdfast space list[/], [bold]holdfast space list --tenant team-a[/]
    """
    connection = connection_of(context)
    if all_tenants or connection.acts_as_operator:
        with connection.admin() as admin:
            infos = admin.list_spaces(None if all_tenants else connection.required("tenant"))
    else:
        with connection.cluster() as cluster:
            infos = cluster.describe_spaces(usage=True)
    columns: tuple[str, ...] = (*_COLUMNS, *_USAGE_COLUMNS)
    rows = [_cells(info) for info in infos]
    if all_tenants:
        columns, rows = ("tenant", *columns), [(info.tenant, *_cells(info)) for info in infos]
    print_listing(columns, rows, map(_values, infos), as_json)


@app.command("describe")
def describe(context: typer.Context, name: Name, as_json: AsJson = False) -> None:
    """Show all properties of a space.

    With the cluster secret, the tenant's key is not needed.

    Example: [bold]holdfast space describe llama-3-8b[/]
    """
    check_lookup_name("name of a space", name)
    connection = connection_of(context)
    if connection.acts_as_operator:
        with connection.admin() as admin:
            infos = {info.name: info for info in admin.list_spaces(connection.required("tenant"))}
        if name not in infos:
            raise NotFound(f"space {name!r} of tenant {connection.tenant!r} does not exist")
        info = infos[name]
    else:
        with connection.cluster() as cluster:
            info = cluster.describe_space(name, usage=True)
    if as_json:
        print_json(_values(info))
        return
    rows = [
        ("name", info.name),
        ("tenant", f"{info.tenant} (number {info.tenant_number})"),
        ("number", info.number),
        ("block", f"{human_bytes(info.block_bytes)} ({info.block_bytes} bytes)"),
        ("storage class", _storage_class(info)),
        ("redundancy", info.redundancy),
        ("time to live", f"{info.ttl_s} s" if info.ttl_s else "none"),
        ("priority", info.priority),
        ("fingerprint", info.fingerprint or "-"),
        ("generation", info.generation),
        ("created", human_time(info.created_at_ms)),
        *zip(_USAGE_COLUMNS, _usage_cells(info), strict=True),
    ]
    table(("property", "value"), rows)


@app.command("curve")
def curve(context: typer.Context, as_json: AsJson = False) -> None:
    """Estimate the hit rate of a tenant's KV cache at smaller and larger sizes.

    The estimate covers all its cache spaces, and the traffic of about the last hour. With the
    cluster secret, the tenant's key is not needed.

    Examples: [bold]holdfast space curve[/], [bold]holdfast space curve --tenant team-a --json[/]
    """
    connection = connection_of(context)
    if connection.acts_as_operator:
        with connection.admin() as admin:
            report = admin.cache_report(connection.required("tenant"))
    else:
        with connection.cluster() as cluster:
            report = cluster.cache_report()
    if as_json:
        print_json(cache_curve.report_values(report))
        return
    if report.curve:
        table(cache_curve.COLUMNS, cache_curve.curve_rows(report, with_bars=out.is_terminal))
    inform("\n".join(cache_curve.curve_notes(report)))


@app.command("delete")
def delete(context: typer.Context, name: Name, yes: Yes = False) -> None:
    """Delete a space with all its blocks.

    With the cluster secret, the tenant's key is not needed.

    Example: [bold]holdfast space delete llama-3-8b --tenant team-a[/]
    """
    check_lookup_name("name of a space", name)
    connection = connection_of(context)

    def confirmed(tenant: str) -> str:
        confirm_unless(yes, f"Delete space {name} of tenant {tenant} with all its blocks?")
        return tenant

    if connection.acts_as_operator:
        tenant = confirmed(connection.required("tenant"))
        with connection.admin() as admin:
            admin.delete_space(tenant, name)
    else:
        with connection.cluster() as cluster:
            tenant = confirmed(cluster.tenant)
            cluster.delete_space(name)
    say(f"deleted space {name} of tenant {tenant}")


def _cells(info: pb.SpaceInfo) -> tuple[object, ...]:
    return (
        info.name,
        info.number,
        human_bytes(info.block_bytes),
        info.storage_class,
        info.redundancy,
        f"{info.ttl_s} s" if info.ttl_s else "-",
        info.priority,
        short_fingerprint(info.fingerprint) or "-",
        *_usage_cells(info),
    )


def _usage_cells(info: pb.SpaceInfo) -> tuple[str, str]:
    return human_bytes(info.usage.memory_bytes), human_bytes(info.usage.flash_bytes)


def _storage_class(info: pb.SpaceInfo) -> str:
    if not info.write_quorum:
        return info.storage_class
    return f"{info.storage_class}, write quorum {info.write_quorum}"


def _values(info: pb.SpaceInfo) -> dict[str, object]:
    usage = {"memory_bytes": info.usage.memory_bytes, "flash_bytes": info.usage.flash_bytes}
    return {
        **fields_of(info, "name tenant tenant_number number block_bytes write_quorum redundancy"),
        **fields_of(info, "ttl_s priority fingerprint generation created_at_ms"),
        "storage_class": info.storage_class,
        "usage": usage,
    }


def short_fingerprint(text: str) -> str:
    """Shortens a fingerprint for a table column; `space describe` shows all of it."""
    if _DIGEST_FIRST.match(text):
        return text[:_DIGEST_SHOWN]
    return text if len(text) <= _TEXT_SHOWN else f"{text[:_TEXT_SHOWN]}..."
