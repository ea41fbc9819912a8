"""The configuration files of metadata nodes and data nodes, checked by the daemons' own rules."""

from __future__ import annotations

import re
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path, PurePosixPath

import tomli_w

from holdfast.errors import ConfigInvalid
from holdfast_cli.deploy.cluster_file import Service, Settings, is_ip_address, merged
from holdfast_datanode import config as datanode
from holdfast_metanode import config as metanode

HEADER = "# Written by `holdfast init`. To change it, edit the cluster file and run that again.\n"
STATE_FOLDER = PurePosixPath("/var/lib/holdfast")
METRICS_TOKEN = "metrics.token"
_RESERVED = {
    "advertise": "use the host's address and port",
    "member.advertise": "use the host's address and port",
    "members": "list them in [metanode]",
    "cluster.initial_members": "list the hosts",
    "cluster.join": "list the hosts",
    **dict.fromkeys(("secret", "cluster.secret"), "the secret is the file private/secret"),
    **dict.fromkeys(("tls", "members_ca_file"), "it issues the certificates"),
}
_PATHS = (
    "data_directory",
    "unix_path",
    "flash.path",
    "member.data",
    "member.ready_file",
    "backup.directory",
)
PLAIN_PATH = re.compile(r"/[\w@+=:,./-]+", re.ASCII)
"""A path that needs no quoting in a systemd unit or a shell."""


def metanode_settings(node: Service, membership: Settings, planned_nodes: int) -> Settings:
    """Returns a metadata node's configuration. Raises ConfigInvalid."""
    generated = {
        "member": {
            "data": f"{STATE_FOLDER}/metanode",
            "listen": listen_address(node),
            "advertise": node.address,
        },
        "cluster": {"secret": "file:secret", "planned_nodes": planned_nodes},
        "nodes": {"require_tls": True},
        "backup": {"directory": f"{STATE_FOLDER}/backups"},
        "tls": {"certificate": "metanode.pem", "key": "metanode.key", "ca_file": "ca.pem"},
    }
    settings = merged(merged(generated, membership), _own_settings(node))
    _check(settings, metanode.load_config)
    return settings


def datanode_settings(node: Service, members: Sequence[str]) -> Settings:
    """Returns a data node's configuration. Raises ConfigInvalid."""
    generated = {
        "data_directory": f"{STATE_FOLDER}/{node.stem}",
        "members": list(members),
        "members_ca_file": "ca.pem",
        "secret": "file:secret",
        "listen": listen_address(node),
        "advertise": node.address,
        "unix_path": f"/run/holdfast/{node.stem}.sock",
        "host": node.host,
        "tls": {"certificate": "datanode.pem", "key": "datanode.key"},
    }
    settings = merged(generated, _own_settings(node))
    # Validate with a dummy size for a flash device. The device exists only on the node's host, so
    # here its path would be taken for a file, which needs a size.
    _check(
        merged({"flash": {"size_mib": 64}}, settings) if has_flash_device(settings) else settings,
        datanode.load_config,
    )
    return settings


def listen_address(service: Service) -> str:
    """Returns the address to bind: the host's IP address, or the wildcard address if the host is
    given by name or has rails."""
    if is_ip_address(service.host) and not service.settings.get("rails"):
        return service.address
    # Do not bind a host name, because on the host itself it often resolves to a loopback address.
    return f"{'[::]' if ':' in service.host else '0.0.0.0'}:{service.port}"


def has_flash_device(settings: Settings) -> bool:
    """Whether a data node's flash is a block device instead of a file."""
    return str(setting(settings, "flash.path")).startswith("/dev/")


def setting(settings: Settings, name: str) -> object:
    """Returns the value of a setting such as `flash.path`, or None if it is not set."""
    value: object = settings
    for part in name.split("."):
        value = value.get(part) if isinstance(value, dict) else None
    return value


def toml_file(settings: Settings) -> bytes:
    """Returns the contents of a generated TOML file."""
    return (HEADER + tomli_w.dumps(settings)).encode()


def _own_settings(node: Service) -> Settings:
    for name, advice in _RESERVED.items():
        if setting(node.settings, name) is not None:
            raise ConfigInvalid(f"{name} is set by `holdfast init`: {advice}")
    for name in _PATHS:
        path = setting(node.settings, name)
        if isinstance(path, str) and not PLAIN_PATH.fullmatch(path):
            raise ConfigInvalid(
                f"{name} is {path!r}, it must be an absolute path without spaces or special "
                "characters"
            )
    own = dict(node.settings)
    encrypt = own.pop("encrypt", False)
    if not isinstance(encrypt, bool):
        raise ConfigInvalid("encrypt must be true or false")
    if encrypt and "encryption" in own:
        raise ConfigInvalid(
            "set encrypt for a generated key, or [encryption] for your own: not both"
        )
    if encrypt:
        own["encryption"] = {"key_file": f"{node.role}-encryption.key"}
    if setting(own, "metrics.listen") is not None:
        own = merged({"metrics": {"token": f"file:{METRICS_TOKEN}"}}, own)
    return own


def _check(settings: Settings, load: Callable[[Path], object]) -> None:
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "node.toml")
        path.write_bytes(toml_file(settings))
        try:
            load(path)
        except ConfigInvalid as error:
            raise ConfigInvalid(error.message.removeprefix(f"configuration {path}: ")) from None
