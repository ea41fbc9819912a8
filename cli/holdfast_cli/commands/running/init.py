"""`holdfast init`: turns a list of hosts into everything that they need to run a cluster."""

from __future__ import annotations

import shlex
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from holdfast.errors import ConfigInvalid
from holdfast_cli.options import home_expanded, path_option
from holdfast_cli.output.console import inform, say, table

if TYPE_CHECKING:
    from holdfast_cli.deploy.cluster_file import Service

_CA_WARNING = timedelta(days=365)


def init(
    cluster_file: Annotated[
        Path,
        typer.Argument(help="TOML file that lists the hosts.", callback=home_expanded),
    ],
    output: Annotated[
        Path | None,
        path_option(
            "Folder to write; by default the file's path without its suffix.", "--output", "-o"
        ),
    ] = None,
    renew: Annotated[
        bool, typer.Option("--renew", help="Issue new certificates, with the same CA.")
    ] = False,
) -> None:
    r"""Write a CA, certificates, the secret, each host's files and an operator's context.

    The file has the sections \[metanode] and \[datanode], and optionally \[gateway.NAME]. Each
    lists its hosts, and may have any setting of that daemon; a data node needs arena_mib. A section
    \[export.NAME] schedules an export. See docs/operations/deploy.md. No host is contacted.

    Run it again after you change the file. It keeps the CA and the secret, and renews certificates
    that expire within 90 days.

    Example: [bold]holdfast init cluster.toml[/]
    """
    # This module is imported late, so that other commands start faster.
    from holdfast_cli.deploy.generate import CONTEXT_FILE, SECRETS_FILE, generate

    if output is None:
        if not cluster_file.suffix and cluster_file.is_file():
            raise ConfigInvalid(f"{cluster_file} has no suffix such as .toml: pass --output")
        output = cluster_file.parent / cluster_file.stem
    result = generate(cluster_file, output, renew)
    folder = shlex.quote(str(output))
    if isinstance(result.cluster, list):
        _show_hosts(result.cluster, result.changed)
        steps = [
            f"For each changed HOST, copy {folder}/hosts/HOST and the wheel to it, and run there:",
            "    sudo sh HOST/install.sh holdfast-*.whl",
            "Then, on this machine:",
            f"    export HOLDFAST_CONTEXT={shlex.quote(str(output.absolute() / CONTEXT_FILE))}",
            "    holdfast validate",
        ]
    else:
        say(f"{output / SECRETS_FILE}: {'' if SECRETS_FILE in result.changed else 'un'}changed")
        steps = ["Create or update the Secrets:", f"    kubectl apply -f {folder}/{SECRETS_FILE}"]
    inform("\n".join(["", *steps, f"Back up {folder}/private, and keep it secret."]))
    if result.ca_expiry < datetime.now(UTC) + _CA_WARNING:
        inform(f"warning: the CA and all its certificates expire on {result.ca_expiry:%Y-%m-%d}")


def _show_hosts(services: list[Service], changed: list[str]) -> None:
    from holdfast_cli.deploy.hosts import folder_name

    roles: dict[str, list[str]] = {}
    for service in services:
        roles.setdefault(folder_name(service.host), []).append(service.stem)
    touched = {name.split("/")[1] for name in changed if name.startswith("hosts/")}
    rows = [
        (host, ", ".join(names), "changed" if host in touched else "unchanged")
        for host, names in roles.items()
    ]
    rows += [(host, "none", "deleted") for host in sorted(touched - set(roles))]
    table(("host", "roles", "files"), rows)
