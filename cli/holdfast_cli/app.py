"""The `holdfast` command: its groups and the options that all of them share."""

from __future__ import annotations

import os
from typing import Any

import typer

from holdfast import Context
from holdfast_cli.command_table import CommandTable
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


class _MainGroup(GroupWithGlobalOptions):
    def __init__(self, **settings: Any) -> None:
        settings["commands"] = CommandTable()
        super().__init__(**settings)

    def list_commands(self, ctx: object) -> list[str]:
        return list(self.commands)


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
    from holdfast_cli.connection import ConnectionOptions  # That module imports the whole client.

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
