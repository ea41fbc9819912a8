"""`holdfast env`: prints the endpoints and credentials of a local cluster for other tools."""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import shlex
from pathlib import Path

import typer

from holdfast import Cluster, Timeouts, connect
from holdfast.errors import NotFound
from holdfast.local_cluster.daemon_configs import loopback
from holdfast.local_cluster.gateway_kinds import GATEWAYS
from holdfast_cli.background import UpProcess
from holdfast_cli.commands.running.local import Data, local_directory
from holdfast_cli.connection import connection_of
from holdfast_cli.options import AsJson
from holdfast_cli.output.console import print_json
from holdfast_gateways.s3.config import DEFAULT_REGION
from holdfast_kvstore.objects.access import DEFAULT_ACTIONS, Action, split_token
from holdfast_kvstore.security.secret import load_api_key

_AWS_VARIABLES = {
    "AWS_ENDPOINT_URL": "s3",
    "S3_ENDPOINT_URL": "s3",  # for s5cmd
    "AWS_ENDPOINT_URL_S3VECTORS": "vectors",
    "AWS_ACCESS_KEY_ID": "access_key_id",
    "AWS_SECRET_ACCESS_KEY": "secret_access_key",
    "AWS_REGION": "region",
    "AWS_DEFAULT_REGION": "region",
}


def env(context: typer.Context, data: Data = None, as_json: AsJson = False) -> None:
    """Print shell exports that point other tools at the cluster of `holdfast up`.

    The variables contain the gateways' addresses, the tenant's API key, and an access key that the
    first call creates. With an S3 or vectors gateway, the AWS_* variables are set too. The output
    is secret. In JSON, a gateway that does not run is null.

    Example: [bold]eval "$(holdfast env)"[/]
    """
    directory = running_directory(context, data)
    stored = json.loads((directory / "cluster.json").read_text())
    address = ",".join(map(loopback, stored["ports"]["metadata"]))
    api_key = load_api_key(f"file:{directory / 'tenant.key'}")
    timeouts = Timeouts(metadata_s=connection_of(context).deadline_s)
    tenant = stored["layout"]["tenant"]
    with connect(address, tenant=tenant, key=api_key, timeouts=timeouts) as cluster:
        key_id, secret = _access_key(cluster, directory / "access.key")
    values: dict[str, str | None] = dict.fromkeys(GATEWAYS)
    for name in stored["layout"].get("serve", ()):
        values[name] = GATEWAYS[name].url(loopback(stored["ports"]["gateways"][name]))
    values.update(
        api_key=api_key, access_key_id=key_id, secret_access_key=secret, region=DEFAULT_REGION
    )
    if as_json:
        print_json(values)
        return
    for name, value in values.items():
        variable = f"HOLDFAST_{name.upper()}"
        # Unset the variable of a gateway that does not run, as it may hold a stale address.
        print(f"unset {variable}" if value is None else f"export {variable}={shlex.quote(value)}")
    # Replace the user's own AWS credentials only if a gateway with an AWS API is running.
    if values["s3"] or values["vectors"]:
        for variable, name in _AWS_VARIABLES.items():
            if (value := values[name]) is not None:
                print(f"export {variable}={shlex.quote(value)}")
        print("unset AWS_SESSION_TOKEN AWS_ENDPOINT_URL_S3")


def running_directory(context: typer.Context, data: Path | None) -> Path:
    """Returns the directory of the local cluster. Raises NotFound unless one runs."""
    directory = local_directory(context, data)
    if directory is not None:
        with contextlib.closing(UpProcess(directory)) as process:
            if process.pid() is not None:
                return directory
    raise NotFound("no local cluster is running: start one with `holdfast up --serve all`")


def _access_key(cluster: Cluster, path: Path) -> tuple[str, str]:
    """Returns the id and secret of the key in `path`. Creates one if it is missing or revoked."""
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    with os.fdopen(descriptor, "r+", encoding="ascii", errors="replace") as file:
        # This cannot block forever: the lock's holder makes only calls that have a deadline.
        fcntl.flock(file, fcntl.LOCK_EX)
        kept = split_token(file.read().strip())
        if kept is not None and any(key.id == kept[0] for key in cluster.keys.list()):
            return kept
        key = cluster.keys.create(
            actions=[*DEFAULT_ACTIONS, Action.MANAGE], description="holdfast env"
        )
        file.seek(0)
        file.truncate()
        file.write(f"{key.token}\n")
        return key.id, key.secret
