"""Checks an upgrade with the new image before Helm changes anything. It exits with the reason.

The argument is the JSON that templates/preflight.yaml writes.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

import typer.main

from holdfast import AdminClient, Tls
from holdfast.errors import HoldfastError
from holdfast_cli.app import app
from holdfast_proto import meta_pb2

SECRETS = Path("/etc/holdfast/secrets")
SCRATCH = Path("/run/holdfast")
DEADLINE_S = 30.0
DUAL_STACK = ("grpc", "sql", "site")
"""The gateways that also accept IPv4 when they listen on [::]."""
VERSION_MIN, LEVEL_MIN = (0, 4), 10
"""What a rolling upgrade starts from."""
STOP_EVERYTHING = (
    "A rolling upgrade needs release 0.4.0 or later at feature level 10. For any other cluster, "
    'see "From an older release" in docs/operations/containers.md.'
)
METRICS_HOSTS = ("0.0.0.0", "[::]", "127.0.0.1", "[::1]", "localhost")


def run_command(command: Any, arguments: list[str]) -> None:
    """Runs `holdfast` in this process, and exits only if it fails."""
    try:
        command.main(arguments, prog_name="holdfast")
    except SystemExit as ended:
        if ended.code:
            raise


def address_problem(name: str, options: dict[str, Any], port: int) -> str:
    """Returns why a gateway's addresses cannot work in its pod, or nothing."""
    allowed = [f"0.0.0.0:{port}"]
    if name in DUAL_STACK or ":" in os.environ["POD_IP"]:
        allowed.append(f"[::]:{port}")
    if options["listen"] not in allowed:
        return f"the Service and the probes need --listen={' or '.join(allowed)}"
    if address := options.get("metrics_listen"):
        host, _, metrics_port = address.rpartition(":")
        if host not in METRICS_HOSTS or metrics_port == str(port):
            return f"--metrics-listen needs a port of its own, on one of {', '.join(METRICS_HOSTS)}"
    return ""


def check_gateway(arguments: list[str], port: int, *, has_files: bool) -> None:
    """Raises HoldfastError, or exits, if it finds a fault in a gateway's command line."""
    command: Any = typer.main.get_command(app)
    name = arguments[1]
    gateway = command.commands["gateway"].commands[name]
    options: dict[str, Any] = {}
    # The first run only parses. With --help, it does not reach the callback.
    callback, gateway.callback = gateway.callback, options.update
    run_command(command, arguments)
    if not options or options.get("check"):
        sys.exit(f"gateways.{name}.args: the gateway would exit instead of serving")
    if problem := address_problem(name, options, port):
        sys.exit(f"gateways.{name}.args: {problem}")
    if has_files:
        gateway.callback = callback
        run_command(command, [*arguments[:2], "--check", *arguments[2:]])


def still_needed(status: meta_pb2.StatusReply, ids: list[int], pods: list[str]) -> Iterator[str]:
    """Names those of the departing members and data nodes' pods that the cluster relies on."""
    if not status.leader_id:
        yield "nodes cannot be removed while the metadata nodes have no leader"
    for member in status.members:
        if member.id in ids:
            yield f"metanode.ids: run `holdfast member remove {member.id}` first"
    for node in status.nodes:
        pod = node.tcp_address.rpartition("/")[2].partition(".")[0]
        is_draining = node.state == meta_pb2.NODE_STATE_DRAINING
        is_empty = is_draining and node.HasField("load") and not node.load.blocks
        may_stop = is_empty or node.state == meta_pb2.NODE_STATE_OUT
        if pod in pods and (node.groups or node.groups_to_move or not may_stop):
            yield f"datanode.replicas: {pod} is in use; run `holdfast node drain {node.id}` first"


def too_old(status: meta_pb2.StatusReply) -> Iterator[str]:
    """Names what cannot serve beside this release. The level speaks for the metadata nodes."""
    if status.level < LEVEL_MIN:
        advice = ": run `holdfast member raise-level`" if status.level_max >= LEVEL_MIN else ""
        yield f"the cluster has feature level {status.level}{advice}"
    for node in status.nodes:
        version = tuple(int(part) for part in node.load.version.split(".")[:2] if part)
        if node.HasField("load") and version < VERSION_MIN:
            yield f"data node {node.id} runs {node.load.version or 'a release before 0.3.0'}"


def read_status(address: str) -> meta_pb2.StatusReply:
    """Raises HoldfastError."""
    secret, tls = f"file:{SECRETS}/secret", Tls(SECRETS / "ca.pem")
    with AdminClient(address, secret, DEADLINE_S, tls) as admin:
        return admin.status()


def check_release(address: str) -> None:
    """Exits unless the cluster can be upgraded while it serves."""
    try:
        reasons = list(too_old(read_status(address)))
    except HoldfastError as error:
        reasons = [f"the cluster's release is unknown: {error.message}"]
    if reasons:
        sys.exit("\n".join([*reasons, STOP_EVERYTHING]))


def main(plan: dict[str, Any]) -> None:
    """Raises HoldfastError, or exits, if the upgrade must not go ahead."""
    if plan.get("is_new_release"):
        check_release(plan["address"])
        return
    for component, text in plan["configs"].items():
        (path := SCRATCH / f"{component}.settings").write_text(text, encoding="utf-8")
        import_module(f"holdfast_{component}.config").load_config(path)
    for gateway in plan["gateways"]:
        check_gateway(**gateway)
    if plan["ids"] or plan["pods"]:
        status = read_status(plan["address"])
        if reasons := list(still_needed(status, plan["ids"], plan["pods"])):
            sys.exit("\n".join(reasons))


if __name__ == "__main__":
    try:
        main(json.loads(sys.argv[1]))
    except HoldfastError as error:
        sys.exit(error.message)
