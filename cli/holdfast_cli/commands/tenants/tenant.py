"""`holdfast tenant`: manages tenants, their API keys, quotas and quality of service."""

from __future__ import annotations

from typing import Annotated

import typer

from holdfast import AdminClient
from holdfast.errors import InvalidArgument, NotFound
from holdfast_cli.connection import connection_of
from holdfast_cli.options import (
    AsJson,
    Overwrite,
    QuotaBytes,
    QuotaFiles,
    Yes,
    byte_rate,
    confirm_unless,
)
from holdfast_cli.output.console import (
    fields_of,
    human_bytes,
    human_time,
    print_json,
    print_listing,
    say,
)
from holdfast_cli.output_file import IssuedKey, KeyFile, issue_key
from holdfast_kvstore.checks import check_lookup_name
from holdfast_kvstore.qos import WEIGHT_DEFAULT
from holdfast_kvstore.settings.option_parsers import size, size_option
from holdfast_proto import accounts_pb2
from holdfast_proto import meta_pb2 as pb

app = typer.Typer(help="Manage tenants, API keys and quotas (operators).")
Name = Annotated[str, typer.Argument(help="The tenant's name.")]
_QUOTA_HELP = "Quota on each data node, such as 64GiB; a plain number is MiB; 0 means unlimited."
_COLUMNS = (
    "tenant",
    "number",
    "spaces",
    "quota per node",
    "keys",
    "created",
    "memory used",
    "flash used",
)
_VOLUME_COLUMNS = ("volumes", "volume size", "files", "stored", "metadata")
_VOLUME_FIELDS = "volumes used_bytes topics topic_bytes files quota_bytes quota_files"
_USAGE_FIELDS = "memory_bytes node_memory_bytes_max flash_bytes node_flash_bytes_max"
_STATES = {
    accounts_pb2.TENANT_STATE_SUSPENDED: "suspended",
    accounts_pb2.TENANT_STATE_DELETING: "deleting",
}


@app.command("create")
def create(
    context: typer.Context,
    name: Name,
    quota_mib: Annotated[int, size_option(_QUOTA_HELP, "MiB", names=["--quota"])] = 0,
    key_file: KeyFile = None,
    force: Overwrite = False,
) -> None:
    """Create a tenant and its API key, which is shown only once.

    Example: [bold]holdfast tenant create team-a --quota 64GiB --key-file team-a.key[/]
    """
    with connection_of(context).admin() as admin:
        issue_key(lambda: _issued(admin.create_tenant(name, quota_mib << 20)), key_file, force)


@app.command("rotate-key")
def rotate_key(
    context: typer.Context,
    name: Name,
    key_file: KeyFile = None,
    force: Overwrite = False,
    revoke_old: Annotated[
        bool,
        typer.Option(
            "--revoke-old", help="Revoke every key but the newest, instead of creating a key."
        ),
    ] = False,
    created: Annotated[
        str | None,
        typer.Option(
            metavar="revoke|keep",
            help="With --revoke-old: what becomes of the access keys, roles, topics' tables and "
            "triggers that the old keys have created.",
            show_default="list them and stop",
        ),
    ] = None,
) -> None:
    """Create a second API key; the old one stays valid until `--revoke-old`.

    Example: [bold]holdfast tenant rotate-key team-a --key-file new.key[/], distribute the key, then
    [bold]holdfast tenant rotate-key team-a --revoke-old[/]
    """
    if revoke_old and key_file is not None:
        raise InvalidArgument(
            f"--revoke-old creates no key to write to {key_file}: first run `holdfast tenant "
            f"rotate-key {name} --key-file {key_file}` and distribute the key, then `holdfast "
            f"tenant rotate-key {name} --revoke-old`"
        )
    if created is not None and not revoke_old:
        raise InvalidArgument("--created goes with --revoke-old")
    with connection_of(context).admin() as admin:
        if revoke_old:
            count = admin.revoke_old_keys(name, created=created).created
            fate = f", and {'kept' if created == 'keep' else 'ended'} {count} that they had created"
            say(f"revoked the old API keys of tenant {name}{fate if count else ''}")
        else:
            issue_key(lambda: _issued(admin.rotate_key(name)), key_file, force)


@app.command("quota")
def quota(
    context: typer.Context,
    name: Name,
    quota_mib: Annotated[int, typer.Argument(help=_QUOTA_HELP, parser=size("MiB"), metavar="SIZE")],
) -> None:
    """Set how much a tenant may store on each data node.

    Cache blocks above a lowered quota are evicted as the tenant writes. Durable blocks stay.

    Example: [bold]holdfast tenant quota team-a 128GiB[/]
    """
    with connection_of(context).admin() as admin:
        admin.set_tenant_limit(name, quota_mib << 20)
    shown = human_bytes(quota_mib << 20) if quota_mib else "unlimited"
    say(f"quota of tenant {name} on each data node: {shown}")


@app.command("volume-quota")
def volume_quota(
    context: typer.Context,
    name: Name,
    quota_bytes: QuotaBytes = None,
    quota_files: QuotaFiles = None,
) -> None:
    """Set how much all volumes of a tenant may hold, in the whole cluster.

    Files above a lowered quota stay. A limit that is left out is not changed.

    Example: [bold]holdfast tenant volume-quota team-a --quota 10TiB --quota-files 5000000[/]
    """
    if quota_bytes is None and quota_files is None:
        raise InvalidArgument("nothing to change: pass --quota or --quota-files")
    with connection_of(context).admin() as admin:
        reply = admin.set_volume_quota(name, quota_bytes=quota_bytes, quota_files=quota_files)
    usage = reply.tenant.volumes
    say(f"volumes of tenant {name}: {_volume_bytes(usage)}, {_volume_files(usage)} files")


@app.command("limits")
def limits(
    context: typer.Context,
    name: Name,
    storage: Annotated[
        int | None,
        size_option(
            "Flash for files, versions, snapshots and topics, with redundancy, such as 20TiB; "
            "a plain number is MiB; 0 means unlimited.",
            "MiB",
        ),
    ] = None,
    metadata: Annotated[
        int | None,
        size_option(
            "Its rows in the metadata store, such as 2GiB; a plain number is MiB; 0 means the "
            "default share.",
            "MiB",
        ),
    ] = None,
) -> None:
    """Show or set a tenant's cluster-wide limits on flash (with redundancy) and metadata.

    Data above a lowered limit stays. A limit that is left out is not changed.

    Example: [bold]holdfast tenant limits team-a --storage 20TiB[/]
    """
    check_lookup_name("name of a tenant", name)
    with connection_of(context).admin() as admin:
        if storage is None and metadata is None:
            tenant = _find(admin, name)
        else:
            tenant = admin.set_tenant_limits(
                name,
                storage_bytes=None if storage is None else storage << 20,
                metadata_bytes=None if metadata is None else metadata << 20,
            ).tenant
    stored, rows = _account_cells(tenant)
    note = " (the default share)" if tenant.account.has_default_share and " of " in rows else ""
    say(f"tenant {name}: stored {stored}, metadata {rows}{note}")


@app.command("suspend")
def suspend(context: typer.Context, name: Name) -> None:
    """Refuse all keys of a tenant until it is resumed. Its data stays.

    Example: [bold]holdfast tenant suspend team-a[/]
    """
    with connection_of(context).admin() as admin:
        admin.suspend_tenant(name)
    say(f"suspended tenant {name}")


@app.command("resume")
def resume(context: typer.Context, name: Name) -> None:
    """End the suspension of a tenant.

    Example: [bold]holdfast tenant resume team-a[/]
    """
    with connection_of(context).admin() as admin:
        admin.resume_tenant(name)
    say(f"resumed tenant {name}")


@app.command("qos")
def qos(
    context: typer.Context,
    name: Name,
    weight: Annotated[
        int | None,
        typer.Option(help="Share of a busy node relative to other tenants, 1 to 1000."),
    ] = None,
    max_bandwidth: Annotated[
        int | None,
        typer.Option(
            help="Cluster-wide limit, such as 2GiB/s; a plain number is MiB/s; 0 means none.",
            parser=byte_rate,
            metavar="RATE",
        ),
    ] = None,
    max_ops: Annotated[
        int | None, typer.Option(help="Cluster-wide limit of operations per second; 0 means none.")
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Show or set a tenant's weight, and its limits on bandwidth and operations.

    A change takes effect within seconds. A setting that is left out is not changed.

    Example: [bold]holdfast tenant qos team-a --weight 3 --max-bandwidth 2GiB/s --max-ops 50000[/]
    """
    check_lookup_name("name of a tenant", name)
    with connection_of(context).admin() as admin:
        if (weight, max_bandwidth, max_ops) == (None, None, None):
            tenant = _find(admin, name)
        else:
            tenant = admin.set_tenant_qos(
                name, weight=weight, max_bandwidth=max_bandwidth, max_ops=max_ops
            ).tenant
    if as_json:
        print_json(_qos_values(tenant.qos))
    else:
        say(f"tenant {name}: {_qos_text(tenant.qos)}")


@app.command("list")
def list_tenants(context: typer.Context, as_json: AsJson = False) -> None:
    """List tenants with their quota and usage.

    Usage is the memory and flash that a tenant's blocks occupy on all data nodes, including
    replicas and parity. The volume size is that of the files, without redundancy. The columns
    "stored" and "metadata" show the amounts that `tenant limits` restricts.

    Example: [bold]holdfast tenant list[/]
    """
    with connection_of(context).admin() as admin:
        tenants = admin.list_tenants()
    print_listing(_COLUMNS + _VOLUME_COLUMNS, map(_cells, tenants), map(_values, tenants), as_json)


@app.command("delete")
def delete(
    context: typer.Context,
    name: Name,
    yes: Yes = False,
    with_data: Annotated[
        bool, typer.Option("--with-data", help="Also delete its spaces, volumes and topics.")
    ] = False,
) -> None:
    """Delete a tenant and its keys. Without --with-data, it must have no data left.

    Example: [bold]holdfast tenant delete team-a --with-data[/]
    """
    check_lookup_name("name of a tenant", name)
    data = " with all its spaces, volumes and topics" if with_data else ""
    confirm_unless(yes, f"Delete tenant {name}{data}?")
    with connection_of(context).admin() as admin:
        tenant = admin.delete_tenant(name, with_data=with_data).tenant
    if with_data and tenant.state == accounts_pb2.TENANT_STATE_DELETING:
        say(f"deleting tenant {name}: it is listed until its data is gone and no backup needs it")
    else:
        say(f"deleted tenant {name}")


def _find(admin: AdminClient, name: str) -> pb.TenantInfo:
    tenant = next((found for found in admin.list_tenants() if found.name == name), None)
    if tenant is None:
        raise NotFound(f"there is no tenant {name!r}: `holdfast tenant list` shows them")
    return tenant


def _account_cells(tenant: pb.TenantInfo) -> tuple[str, str]:
    if not tenant.HasField("account"):
        return "-", "-"
    account = tenant.account
    return (
        _bytes_of(account.stored_bytes, account.storage_limit_bytes),
        _bytes_of(account.metadata_bytes, account.metadata_limit_bytes),
    )


def _bytes_of(used_bytes: int, limit_bytes: int) -> str:
    return human_bytes(used_bytes) + (f" of {human_bytes(limit_bytes)}" if limit_bytes else "")


def _cells(tenant: pb.TenantInfo) -> tuple[object, ...]:
    return (
        f"{tenant.name} ({_STATES[tenant.state]})" if tenant.state in _STATES else tenant.name,
        tenant.number,
        tenant.spaces,
        human_bytes(tenant.limit_bytes) if tenant.limit_bytes else "-",
        tenant.keys,
        human_time(tenant.created_at_ms),
        human_bytes(tenant.usage.memory_bytes) if tenant.HasField("usage") else "-",
        human_bytes(tenant.usage.flash_bytes) if tenant.HasField("usage") else "-",
        tenant.volumes.volumes,
        _volume_bytes(tenant.volumes),
        _volume_files(tenant.volumes),
        *_account_cells(tenant),
    )


def _values(tenant: pb.TenantInfo) -> dict[str, object]:
    account = {it.name: getattr(tenant.account, it.name) for it in tenant.account.DESCRIPTOR.fields}
    return {
        **fields_of(tenant, "name number spaces limit_bytes keys created_at_ms"),
        "usage": fields_of(tenant.usage, _USAGE_FIELDS) if tenant.HasField("usage") else None,
        "volumes": fields_of(tenant.volumes, _VOLUME_FIELDS),
        "qos": _qos_values(tenant.qos),
        "account": account if tenant.HasField("account") else None,
        "state": _STATES.get(tenant.state, "active"),
    }


def _qos_values(settings: pb.TenantQos) -> dict[str, int]:
    return {
        "weight": settings.weight or WEIGHT_DEFAULT,
        "max_bandwidth": settings.max_bandwidth,
        "max_ops": settings.max_ops,
    }


def _qos_text(settings: pb.TenantQos) -> str:
    rate = f"at most {human_bytes(settings.max_bandwidth)}/s"
    bandwidth = rate if settings.max_bandwidth else "no bandwidth limit"
    ops = f"at most {settings.max_ops} operations/s" if settings.max_ops else "no operation limit"
    return f"weight {settings.weight or WEIGHT_DEFAULT}, {bandwidth}, {ops}"


def _volume_bytes(usage: pb.VolumeUsage) -> str:
    return _bytes_of(usage.used_bytes, usage.quota_bytes)


def _volume_files(usage: pb.VolumeUsage) -> str:
    return f"{usage.files} of {usage.quota_files}" if usage.quota_files else str(usage.files)


def _issued(reply: pb.CreateTenantReply) -> IssuedKey:
    return IssuedKey(f"API key of tenant {reply.tenant.name}", reply.api_key)
