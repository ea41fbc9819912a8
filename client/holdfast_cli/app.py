"""The `holdfast` command: its groups and the options that all of them share."""

from __future__ import annotations

import os

import typer

from holdfast import Context
from holdfast_cli.commands import gateway, sql
from holdfast_cli.commands.blocks import bench, kv, space
from holdfast_cli.commands.cluster import (
    admin_token,
    backup,
    clock,
    doctor,
    member,
    node,
    scan,
    status,
    top,
    validate,
)
from holdfast_cli.commands.running import completion, daemons, env, init, local, up
from holdfast_cli.commands.sites import policy, site
from holdfast_cli.commands.streams import function, topic, trigger
from holdfast_cli.commands.tenants import audit, tenant
from holdfast_cli.commands.tenants import key as access_key
from holdfast_cli.commands.volumes import copy, files, mount, volume, volume_sites
from holdfast_cli.connection import ConnectionOptions
from holdfast_cli.exit_codes import HELP as EXIT_CODES
from holdfast_cli.global_options import GroupWithGlobalOptions
from holdfast_cli.options import (
    Address,
    CaCertificate,
    ClusterSecret,
    ContextPath,
    Deadline,
    Key,
    ShowVersion,
    Tenant,
    home_expanded,
)
from holdfast_cli.output.help_text import join_paragraphs

app = typer.Typer(
    name="holdfast",
    cls=GroupWithGlobalOptions,
    help="A distributed storage cluster with a KV-cache tier for language model inference.",
    epilog=EXIT_CODES,
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    rich_markup_mode="rich",
)


@app.callback()
def shared_options(
    context: typer.Context,
    address: Address = None,
    tenant: Tenant = None,
    key: Key = None,
    secret: ClusterSecret = None,
    ca_file: CaCertificate = None,
    context_file: ContextPath = None,
    deadline: Deadline = 5.0,
    show_version: ShowVersion = False,
) -> None:
    """Collects the connection options for the command."""
    context_file = home_expanded(context_file)
    path = context_file or Context.default_path()
    known = Context.load(path)
    if key is None:
        key_tenant = known.tenant
    else:
        is_from_environment = key == os.environ.get("HOLDFAST_KEY")
        key_tenant = os.environ.get("HOLDFAST_TENANT", "") if is_from_environment else ""
    context.obj = ConnectionOptions(
        address=known.address if address is None else address,
        tenant=known.tenant if tenant is None else tenant,
        key=known.key if key is None else key,
        secret=known.secret if secret is None else secret,
        ca_file=known.ca_file if ca_file is None else ca_file,
        deadline_s=deadline,
        context_path=context_file,
        address_from=path if address is None else None,
        key_tenant=key_tenant,
        is_tenant_given=tenant is not None,
    )


app.command("up")(up.up)
app.command("down")(local.down)
app.command("logs")(local.logs)
app.command("env")(env.env)
app.command("init")(init.init)
app.command("metanode")(daemons.metanode)
app.command("datanode")(daemons.datanode)
app.command("status")(status.status)
app.command("top")(top.top)
app.command("doctor")(doctor.doctor)
app.command("scan")(scan.scan)
app.command("validate")(validate.validate)
app.command("admin-token")(admin_token.admin_token)
app.command("completion")(completion.completion)
app.command("ls")(files.ls)
app.command("cat")(files.cat)
app.command("cp")(copy.cp)
app.command("mv")(copy.mv)
app.command("sync")(copy.sync)
app.command("rm")(files.rm)
app.command("undelete")(files.undelete)
app.command("du")(files.du)
app.command("sql")(sql.sql)
app.command("mount")(mount.mount)
app.command("umount")(mount.umount)
volume.app.add_typer(volume_sites.app)
app.add_typer(volume.app, name="volume")
app.add_typer(topic.app, name="topic")
app.add_typer(trigger.app, name="trigger")
app.add_typer(function.app, name="function")
app.add_typer(access_key.app, name="key")
app.add_typer(audit.app, name="audit")
app.add_typer(tenant.app, name="tenant")
app.add_typer(site.app, name="site")
app.add_typer(policy.app, name="policy")
app.add_typer(space.app, name="space")
app.add_typer(node.app, name="node")
app.add_typer(member.app, name="member")
app.add_typer(backup.app, name="backup")
app.add_typer(clock.app, name="clock")
app.add_typer(kv.app, name="kv")
app.add_typer(gateway.app, name="gateway")
app.add_typer(bench.app, name="bench")
join_paragraphs(app)
