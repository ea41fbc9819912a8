"""Writes the output folder for a cluster file."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

import tomli_w

from holdfast_cli.deploy import kubernetes
from holdfast_cli.deploy.cluster_file import (
    DATANODE,
    METANODE,
    Release,
    Service,
    located,
    read_cluster_file,
)
from holdfast_cli.deploy.credentials import Credentials
from holdfast_cli.deploy.folder import PRIVATE, locked_folder, write_private_file
from holdfast_cli.deploy.hosts import HostFolders
from holdfast_cli.deploy.inventory import INVENTORY_FILE
from holdfast_cli.deploy.node_configs import toml_file
from holdfast_kvstore.settings.config_file import read_toml

CONTEXT_FILE, SECRETS_FILE = "context.toml", "secrets.json"


@dataclass(frozen=True, slots=True)
class Generated:
    """The result of one run."""

    cluster: list[Service] | Release
    changed: list[str]
    """The files that were created, replaced or deleted, relative to the output folder."""
    ca_expiry: datetime


def generate(cluster_file: Path, output: Path, renew: bool) -> Generated:
    """Brings `output` up to date. Raises ConfigInvalid, and then changes nothing."""
    cluster = read_cluster_file(cluster_file)
    with locked_folder(output) as folder:
        credentials = Credentials(folder, renew)
        files = {".gitignore": b"*\n", "ca.pem": credentials.ca_pem}
        if isinstance(cluster, Release):
            files[SECRETS_FILE] = kubernetes.secrets_manifest(cluster, credentials)
            members = [f"{kubernetes.service_name(cluster, METANODE)}:7300"]
        else:
            with located(cluster_file):
                files |= HostFolders(cluster, folder, credentials).files()
            addresses: dict[str, list[str]] = {}
            for service in cluster:
                addresses.setdefault(service.role, []).append(service.address)
            members, datanodes = addresses.pop(METANODE), addresses.pop(DATANODE)
            inventory = {"metanodes": members, "datanodes": datanodes, "gateways": addresses}
            files[INVENTORY_FILE] = toml_file(inventory)
        context = _context(output / CONTEXT_FILE, members)
        changed = folder.commit(files)
        write_private_file(output / CONTEXT_FILE, context)
    return Generated(cluster, changed, credentials.ca_expiry)


def _context(path: Path, members: list[str]) -> bytes:
    """Returns the operator's context file. A tenant and a key that were added to it stay."""
    values = read_toml(path, "context file") if path.exists() else {}
    values |= {
        "address": ",".join(members),
        "ca_file": "ca.pem",
        "secret": f"file:{PRIVATE}/secret",
    }
    return tomli_w.dumps(values).encode()
