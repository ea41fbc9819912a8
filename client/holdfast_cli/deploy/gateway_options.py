"""The command-line options of a gateway, checked against those of `holdfast gateway`."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

import typer

from holdfast.errors import ConfigInvalid
from holdfast.local_cluster.gateway_kinds import SITE_GATEWAY
from holdfast_cli.commands import gateway
from holdfast_cli.deploy.cluster_file import Service, Settings
from holdfast_cli.deploy.node_configs import HEADER, listen_address

_PLAIN_WORD = re.compile(r"[\w@+=:,./\[\]-]+", re.ASCII)
"""A word that needs no quoting in a systemd environment file."""


def own_options(service: Service) -> Settings:
    """Returns the options that the cluster file gives a gateway, by their long names."""
    return {name.replace("_", "-"): value for name, value in service.settings.items()}


def environment_file(service: Service, members: Sequence[str], credentials: Settings) -> bytes:
    """Returns the file from which the gateway's unit takes its options. Raises ConfigInvalid.

    Args:
        service: The gateway.
        members: The addresses of the metadata nodes.
        credentials: The options that name the gateway's certificate, key and tokens.
    """
    options = {"listen": listen_address(service), **credentials, **own_options(service)}
    if service.role in ("kafka", "sql"):
        options.setdefault("advertise", service.address)
    words = [f"--address={','.join(members)}", "--ca-cert=/etc/holdfast/ca.pem"]
    if service.role == SITE_GATEWAY.name:
        words.append("--secret=file:/etc/holdfast/secret")
    words += _checked_words(service.role, options)
    return f'{HEADER}OPTIONS="{" ".join(words)}"\n'.encode()


def _checked_words(role: str, options: Settings) -> list[str]:
    group: Any = typer.main.get_group(gateway.app)
    command = group.commands[role]
    known = {name: parameter for parameter in command.params for name in parameter.opts}
    words: list[str] = []
    for name, value in options.items():
        key, parameter = name.replace("-", "_"), known.get(f"--{name}")
        if parameter is None:
            raise ConfigInvalid(f"{key} is not an option of `holdfast gateway {role}`")
        if parameter.is_flag != isinstance(value, bool):
            kind = "true or false" if parameter.is_flag else "a number, or text in quotes"
            raise ConfigInvalid(f"{key} must be {kind}")
        if parameter.is_flag:
            words += [f"--{name}"] if value else parameter.secondary_opts
            continue
        for each in value if isinstance(value, list) and parameter.multiple else [value]:
            if not _PLAIN_WORD.fullmatch(str(each)):
                raise ConfigInvalid(f"{key} must be one word, without special characters")
            words.append(f"--{name}={each}")
    try:
        command.make_context(role, list(words)).close()
    except typer.BadParameter as error:
        raise ConfigInvalid(error.format_message()) from None
    return words
