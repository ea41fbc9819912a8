"""The `holdfast` command: its groups and the options that all of them share."""

from __future__ import annotations

import inspect
import os
from collections.abc import Callable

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
from holdfast_cli.commands.tenants import audit, role, tenant
from holdfast_cli.commands.tenants import key as access_key
from holdfast_cli.commands.volumes import copy, csi, files, mount, volume, volume_sites
from holdfast_cli.connection import ConnectionOptions
from holdfast_cli.exit_codes import HELP as EXIT_CODES
from holdfast_cli.options import (
    Address,
    AssumedRole,
    CaCertificate,
    ClusterSecret,
    ContextPath,
    Deadline,
    GroupWithGlobalOptions,
    Key,
    ShowVersion,
    Tenant,
    TokenFile,
    home_expanded,
)

_HELP = (
    "Holdfast is the data layer of an AI cluster. It stores KV cache for inference, and objects, "
    "files, streams, tables and vectors. It serves them through Python, S3, a mount, gRPC, Kafka, "
    "Iceberg and SQL.\n\nTo try it on this machine: [bold]holdfast up --detach --serve all[/]"
)
_PANELS: dict[str, dict[str, Callable[..., None] | typer.Typer]] = {
    "A cluster on this machine": {
        "up": up.up,
        "down": local.down,
        "logs": local.logs,
        "env": env.env,
    },
    "Volumes and files": {
        "volume": volume.app,
        "ls": files.ls,
        "cat": files.cat,
        "cp": copy.cp,
        "mv": copy.mv,
        "sync": copy.sync,
        "rm": files.rm,
        "undelete": files.undelete,
        "du": files.du,
        "mount": mount.mount,
        "umount": mount.umount,
    },
    "Streams, functions and SQL": {
        "topic": topic.app,
        "trigger": trigger.app,
        "function": function.app,
        "sql": sql.sql,
    },
    "KV cache": {"space": space.app, "kv": kv.app},
    "Tenants and access": {
        "tenant": tenant.app,
        "key": access_key.app,
        "role": role.app,
        "admin-token": admin_token.admin_token,
        "audit": audit.app,
    },
    "Deploying": {
        "init": init.init,
        "metanode": daemons.metanode,
        "datanode": daemons.datanode,
        "gateway": gateway.app,
        "csi": csi.app,
        "validate": validate.validate,
    },
    "Operating": {
        "status": status.status,
        "top": top.top,
        "node": node.app,
        "member": member.app,
        "backup": backup.app,
        "scan": scan.scan,
        "clock": clock.app,
    },
    "Sites": {"site": site.app, "policy": policy.app},
    "Tools": {"doctor": doctor.doctor, "bench": bench.app, "completion": completion.completion},
}
"""Every command and group of commands, as `holdfast --help` arranges them."""
_EPILOG = "For connection options such as --address and --tenant, see `holdfast --help`."
_OFFLINE = ("up", "down", "logs", "metanode", "datanode", "completion", "recover")


class _MainGroup(GroupWithGlobalOptions):
    def list_commands(self, ctx: object) -> list[str]:
        """Keeps the order of `_PANELS`. Typer would list all commands before all groups."""
        return [name for commands in _PANELS.values() for name in commands]


app = typer.Typer(
    name="holdfast",
    cls=_MainGroup,
    help=_HELP,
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
    assumed_role: AssumedRole = None,
    token_file: TokenFile = None,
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
        is_key_option=key not in (None, os.environ.get("HOLDFAST_KEY")),
        role=assumed_role,
        token_file=token_file,
    )


def join_paragraphs(app: typer.Typer) -> None:
    """Puts each paragraph of every command's docstring on one line, so that `--help` rewraps it."""
    for command in app.registered_commands:
        if command.callback is not None:
            command.help = _joined(inspect.getdoc(command.callback) or "")
            if command.name not in _OFFLINE:
                command.epilog = _EPILOG
    for group in app.registered_groups:
        if group.typer_instance is not None:
            join_paragraphs(group.typer_instance)


def _joined(text: str) -> str:
    return "\n\n".join(" ".join(paragraph.split()) for paragraph in text.split("\n\n"))


volume.app.add_typer(volume_sites.app)
for _panel, _commands in _PANELS.items():
    for _name, _command in _commands.items():
        if isinstance(_command, typer.Typer):
            app.add_typer(_command, name=_name, rich_help_panel=_panel)
        else:
            app.command(_name, rich_help_panel=_panel)(_command)
join_paragraphs(app)
