"""Writes the output folder for a cluster file."""

from __future__ import annotations

import base64
import json
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

import tomli_w

from holdfast.local_cluster.gateway_kinds import GATEWAYS, SITE_GATEWAY
from holdfast_cli.deploy.cluster_file import (
    DATANODE,
    METANODE,
    Release,
    Service,
    located,
    read_cluster_file,
)
from holdfast_cli.deploy.credentials import Credentials
from holdfast_cli.deploy.drives import with_a_node_for_each_drive
from holdfast_cli.deploy.exports import read_exports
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
            files[SECRETS_FILE] = secrets_manifest(cluster, credentials)
            members = [f"{service_name(cluster, METANODE)}:7300"]
        else:
            with located(cluster_file):
                cluster = with_a_node_for_each_drive(cluster, folder)
                exports = read_exports(cluster_file, cluster)
                files |= HostFolders(cluster, folder, credentials).files(exports)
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
    """Returns the operator's context file, keeping any tenant and key that the user has added."""
    values = read_toml(path, "context file") if path.exists() else {}
    values |= {
        "address": ",".join(members),
        "ca_file": "ca.pem",
        "secret": f"file:{PRIVATE}/secret",
    }
    return tomli_w.dumps(values).encode()


def service_name(release: Release, component: str) -> str:
    """Returns the DNS name of one of the chart's Services."""
    return f"{release.name}-{component}.{release.namespace}.svc.{release.domain}"


def secrets_manifest(release: Release, credentials: Credentials) -> bytes:
    """Returns the Helm chart's Secrets, one for each component, as a manifest for `kubectl apply`.

    The CA's key is in none of them.
    """
    secrets = {"operator": {"secret": credentials.secret}}
    for node in (METANODE, DATANODE):
        name = service_name(release, node)
        pem, key = credentials.key_pair(node, (name, f"*.{name}"))
        secrets[node] = {
            "secret": credentials.secret,
            "tls.crt": pem,
            "tls.key": key,
            "encryption.key": credentials.encryption_key(node),
        }
    for role, kind in GATEWAYS.items():
        if kind is SITE_GATEWAY:
            secrets[f"gateway-{role}"] = {"secret": credentials.secret}
            continue
        name = service_name(release, f"gateway-{role}")
        parts = name.split(".")
        short_names = (".".join(parts[:count]) for count in (1, 2, 3))
        # The name localhost lets the certificate work through `kubectl port-forward`.
        pod_names = [f"*.{name}"] if role in ("kafka", "sql") else []
        names = (name, *pod_names, *short_names, "localhost", *release.gateway_names)
        pem, key = credentials.key_pair(f"gateway-{role}", names)
        secrets[f"gateway-{role}"] = {"tls.crt": pem, "tls.key": key}
        if kind.token == "required":
            token = credentials.gateway_token(f"gateway-{role}")
            secrets[f"gateway-{role}"]["gateway.token"] = token
    shared = {"ca.pem": credentials.ca_pem, "metrics.token": credentials.metrics_token()}
    items = [
        {
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {"name": f"{release.name}-{component}", "namespace": release.namespace},
            "data": {
                name: base64.b64encode(content).decode()
                for name, content in (shared | files).items()
            },
        }
        for component, files in secrets.items()
    ]
    manifest = {"apiVersion": "v1", "kind": "List", "items": items}
    return f"{json.dumps(manifest, indent=1)}\n".encode()
