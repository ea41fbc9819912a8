"""The table of commands. A command's module is imported only when that command is needed."""

from __future__ import annotations

import inspect
import pkgutil
from collections.abc import Iterator, Mapping
from typing import Any

import typer

from holdfast_cli.imports import importing

_PANELS: dict[str, dict[str, str]] = {
    "A cluster on this machine": {
        "up": "running.up:up",
        "down": "running.local:down",
        "logs": "running.local:logs",
        "env": "running.env:env",
    },
    "Volumes and files": {
        "volume": "volumes.volume:app",
        "ls": "volumes.files:ls",
        "cat": "volumes.files:cat",
        "cp": "volumes.copy:cp",
        "mv": "volumes.copy:mv",
        "sync": "volumes.copy:sync",
        "rm": "volumes.files:rm",
        "undelete": "volumes.files:undelete",
        "du": "volumes.files:du",
        "mount": "volumes.mount:mount",
        "umount": "volumes.mount:umount",
        "mcp": "volumes.mcp:mcp",
    },
    "Streams, functions and SQL": {
        "topic": "streams.topic:app",
        "trigger": "streams.trigger:app",
        "function": "streams.function:app",
        "sql": "sql:sql",
    },
    "KV cache": {"space": "blocks.space:app", "kv": "blocks.kv:app"},
    "Tenants and access": {
        "tenant": "tenants.tenant:app",
        "key": "tenants.key:app",
        "role": "tenants.role:app",
        "admin-token": "cluster.admin_token:admin_token",
        "audit": "tenants.audit:app",
    },
    "Deploying": {
        "init": "running.init:init",
        "metanode": "running.daemons:metanode",
        "datanode": "running.daemons:datanode",
        "gateway": "gateway:app",
        "csi": "volumes.csi:app",
        "validate": "cluster.validate:validate",
    },
    "Operating": {
        "status": "cluster.status:status",
        "top": "cluster.top:top",
        "node": "cluster.node:app",
        "member": "cluster.member:app",
        "backup": "cluster.backup:app",
        "scan": "cluster.scan:scan",
        "clock": "cluster.clock:app",
    },
    "Sites": {"site": "sites.site:app", "policy": "sites.policy:app"},
    "Tools": {
        "doctor": "cluster.doctor:doctor",
        "bench": "blocks.bench:app",
        "completion": "running.completion:completion",
    },
}
"""The commands, grouped as in `holdfast --help`. Import paths are relative to `commands`."""
_PANEL_OF = {name: panel for panel, commands in _PANELS.items() for name in commands}
_EPILOG = "For connection options such as --address and --tenant, see `holdfast --help`."
_OFFLINE = ("up", "down", "logs", "metanode", "datanode", "completion", "recover")


class CommandTable(Mapping[str, Any]):
    """The commands of the outermost group, by name."""

    def __init__(self) -> None:
        self._loaded: dict[str, Any] = {}

    def __iter__(self) -> Iterator[str]:
        return iter(_PANEL_OF)

    def __len__(self) -> int:
        return len(_PANEL_OF)

    def __getitem__(self, name: str) -> Any:
        if name not in self._loaded:
            self._loaded[name] = _load(name, _PANEL_OF[name])
        return self._loaded[name]


@importing()
def _load(name: str, panel: str) -> Any:
    command = pkgutil.resolve_name(f"holdfast_cli.commands.{_PANELS[panel][name]}")
    parent = typer.Typer(rich_markup_mode="rich")
    if isinstance(command, typer.Typer):
        parent.add_typer(command, name=name, rich_help_panel=panel, no_args_is_help=True)
    else:
        parent.command(name, rich_help_panel=panel)(command)
    join_paragraphs(parent)
    return typer.main.get_group(parent).commands[name]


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
