"""The Secrets that the Helm chart mounts. The CA's key is in none of them."""

from __future__ import annotations

import base64
import json

from holdfast.local_cluster.gateway_kinds import GATEWAYS, SITE_GATEWAY
from holdfast_cli.deploy.cluster_file import DATANODE, METANODE, Release
from holdfast_cli.deploy.credentials import Credentials


def service_name(release: Release, component: str) -> str:
    """Returns the DNS name of one of the chart's Services."""
    return f"{release.name}-{component}.{release.namespace}.svc.{release.domain}"


def secrets_manifest(release: Release, credentials: Credentials) -> bytes:
    """Returns a manifest with one Secret for each component, for `kubectl apply`."""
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
        # With localhost, the certificate also works through `kubectl port-forward`.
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
