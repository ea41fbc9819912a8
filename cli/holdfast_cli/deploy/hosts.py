"""The folder of each host: its configuration, credentials, systemd units and install script.

A gateway's command-line options are checked against those of `holdfast gateway`.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from importlib import resources
from pathlib import PurePosixPath
from typing import Any

import typer

from holdfast.errors import ConfigInvalid
from holdfast.local_cluster.gateway_kinds import GATEWAYS, SITE_GATEWAY
from holdfast_cli.commands import gateway
from holdfast_cli.deploy import node_configs
from holdfast_cli.deploy.cluster_file import DATANODE, METANODE, Service, Settings, located
from holdfast_cli.deploy.credentials import Credentials
from holdfast_cli.deploy.exports import TEMPLATE, ScheduledExport
from holdfast_cli.deploy.folder import OutputFolder
from holdfast_cli.deploy.members import membership_settings
from holdfast_cli.deploy.node_configs import (
    HEADER,
    METRICS_TOKEN,
    STATE_FOLDER,
    listen_address,
    setting,
    toml_file,
)

_ETC = "/etc/holdfast"
_RESOURCES = resources.files("holdfast_cli.deploy")
_PLAIN_WORD = re.compile(r"[\w@+=:,./\[\]-]+", re.ASCII)
"""A word that needs no quoting in a systemd environment file."""


@dataclass(slots=True)
class _Host:
    files: dict[str, bytes]
    units: list[str] = field(default_factory=list)
    extras: set[str] = field(default_factory=set)
    folders: list[str] = field(default_factory=list)
    """The folders for data that neither systemd nor the daemons create."""


class HostFolders:
    """Builds the files of all hosts. Raises ConfigInvalid."""

    def __init__(
        self, services: Sequence[Service], folder: OutputFolder, credentials: Credentials
    ) -> None:
        self._services = services
        self._credentials = credentials
        metanodes = [service for service in services if service.role == METANODE]
        self._members = [node.address for node in metanodes]
        self._membership = membership_settings(metanodes, folder.state)
        # Keep `planned_nodes` as the first run set it. The cluster reads it only at bootstrap, so
        # updating it for each new data node would needlessly change the metadata hosts' files.
        datanodes = sum(service.role == DATANODE for service in services)
        self._planned_nodes: int = folder.state.setdefault("planned_nodes", max(4, datanodes))

    def files(self, exports: Sequence[ScheduledExport]) -> dict[str, bytes]:
        """Returns the contents of each file by its path, such as `hosts/meta-1/ca.pem`."""
        hosts: dict[str, _Host] = {}
        for service in self._services:
            host = hosts.setdefault(service.host, _Host({"ca.pem": self._credentials.ca_pem}))
            with located(service):
                add = self._add_gateway if service.role in GATEWAYS else self._add_node
                add(host, service)
        for export in exports:
            host = hosts[export.host]
            host.files |= export.files(self._members)
            host.files[f"systemd/{TEMPLATE}"] = (_RESOURCES / "systemd" / TEMPLATE).read_bytes()
            host.units.append(export.timer)
            host.folders += export.folders
            host.extras.add("buckets")
        return {
            f"hosts/{folder_name(name)}/{file}": content
            for name, host in hosts.items()
            for file, content in (host.files | _installer(name, host)).items()
        }

    def _add_node(self, host: _Host, node: Service) -> None:
        if node.role == METANODE:
            membership = self._membership[node.host]
            settings = node_configs.metanode_settings(node, membership, self._planned_nodes)
        else:
            settings = node_configs.datanode_settings(node, self._members)
        unit = f"holdfast-{node.stem}.service"
        host.units.append(unit)
        host.folders += _extra_folders(settings)
        host.files["secret"] = self._credentials.secret
        host.files[f"{node.stem}.toml"] = toml_file(settings)
        host.files[f"systemd/{unit}"] = _node_unit(node)
        host.files[f"systemd/{unit}.d/storage.conf"] = _storage_drop_in(settings)
        if f"{node.role}.pem" not in host.files:  # The data nodes of a host share one certificate.
            self._add_certificate(host, replace(node, number=0))
        if setting(settings, "metrics.token") == f"file:{METRICS_TOKEN}":
            host.files[METRICS_TOKEN] = self._credentials.metrics_token()
        if node.settings.get("encrypt"):
            host.files[f"{node.role}-encryption.key"] = self._credentials.encryption_key(node.role)

    def _add_gateway(self, host: _Host, service: Service) -> None:
        own, stem, options = own_options(service), service.stem, {}
        if ("tls-cert" in own) != ("tls-key" in own):
            raise ConfigInvalid("tls_cert and tls_key go together: give both")
        template, unit = "holdfast-gateway@.service", f"holdfast-gateway@{service.role}.service"
        host.files[f"systemd/{template}"] = (_RESOURCES / "systemd" / template).read_bytes()
        host.units.append(unit)
        if service.role == SITE_GATEWAY.name:
            host.files["secret"] = self._credentials.secret
            drop_in = _secret_drop_in(host.files[f"systemd/{template}"].decode())
            host.files[f"systemd/{unit}.d/secret.conf"] = drop_in
        elif "tls-cert" not in own:
            self._add_certificate(host, service)
            options = {"tls-cert": f"{_ETC}/{stem}.pem", "tls-key": f"{_ETC}/{stem}.key"}
        if GATEWAYS[service.role].token == "required" and "token" not in own:
            name = f"{stem}-{folder_name(service.host)}"
            host.files[f"{stem}.token"] = self._credentials.gateway_token(name)
            options["token"] = f"file:{_ETC}/{stem}.token"
        for name in GATEWAYS[service.role].needs:
            if f"{name}-url" not in own:
                options[f"{name}-url"] = self._url_of(name, near=service.host)
        if "metrics-listen" in own and "metrics-token" not in own:
            host.files[METRICS_TOKEN] = self._credentials.metrics_token()
            options["metrics-token"] = f"file:{_ETC}/{METRICS_TOKEN}"
        host.files[f"{stem}.env"] = environment_file(service, self._members, options)
        host.extras.add(GATEWAYS[service.role].extra)

    def _url_of(self, role: str, near: str) -> str:
        """Returns the URL of a gateway of kind `role`, preferably of one on the host `near`."""
        others = [service for service in self._services if service.role == role]
        if not others:
            raise ConfigInvalid(f"it needs a section [gateway.{role}], or the setting {role}_url")
        return f"https://{min(others, key=lambda other: other.host != near).address}"

    def _add_certificate(self, host: _Host, service: Service) -> None:
        host.files[f"{service.stem}.pem"], host.files[f"{service.stem}.key"] = (
            self._credentials.key_pair(
                f"{service.stem}-{folder_name(service.host)}", (service.host, *service.names)
            )
        )


def folder_name(host: str) -> str:
    """Returns the name of a host's folder. It has no colon, which scp would misread."""
    return host.replace(":", "_")


def _node_unit(node: Service) -> bytes:
    text = (_RESOURCES / "systemd" / f"holdfast-{node.role}.service").read_text()
    return text.replace(f"{_ETC}/{node.role}.toml", f"{_ETC}/{node.stem}.toml").encode()


def _extra_folders(settings: Settings) -> list[str]:
    state = str(setting(settings, "member.data") or settings["data_directory"])
    written = (state, str(setting(settings, "backup.directory") or STATE_FOLDER))
    folders = [path for path in written if not PurePosixPath(path).is_relative_to(STATE_FOLDER)]
    flash = setting(settings, "flash.path")
    if flash is not None and not node_configs.has_flash_device(settings):
        parent = PurePosixPath(str(flash)).parent
        folders += [] if parent in (STATE_FOLDER, PurePosixPath(state)) else [str(parent)]
    return folders


def _storage_drop_in(settings: Settings) -> bytes:
    """Returns a systemd drop-in that lets a node write to its configured folders and device."""
    outside = _extra_folders(settings)
    lines = ["[Unit]", *(f"RequiresMountsFor={folder}" for folder in outside)]
    lines += ["[Service]", *(f"ReadWritePaths={folder}" for folder in outside)]
    if node_configs.has_flash_device(settings):
        lines.append("SupplementaryGroups=disk")
    if setting(settings, "flash.host_drives"):
        # All nodes share the runtime directory, which systemd would delete when one of them stops.
        lines.append("RuntimeDirectoryPreserve=yes")
    return (HEADER + "".join(f"{line}\n" for line in lines)).encode()


def _secret_drop_in(template: str) -> bytes:
    """Returns a systemd drop-in that lets a service read the cluster secret. It repeats the
    template's InaccessiblePaths= without the secret's path."""
    hidden = [line for line in template.splitlines() if line.startswith("InaccessiblePaths=")]
    lines = ["[Service]", "InaccessiblePaths=", *hidden, ""]
    return (HEADER + "\n".join(lines).replace(f"-{_ETC}/secret ", "")).encode()


def _installer(name: str, host: _Host) -> dict[str, bytes]:
    variables = {
        "HOST": name,
        "UNITS": " ".join(host.units),
        "FILES": " ".join(sorted(host.files)),
        "FOLDERS": " ".join(host.folders),
        "EXTRAS": ",".join(sorted(host.extras - {""})),
    }
    text = "".join(f"{key}={shlex.quote(value)}\n" for key, value in variables.items())
    return {
        "install.env": (HEADER + text).encode(),
        "install.sh": (_RESOURCES / "install.sh").read_bytes(),
    }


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
        if name == "check":
            raise ConfigInvalid("check would make the gateway exit instead of serving: remove it")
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
