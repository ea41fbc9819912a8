"""Checks that every daemon is present and responds. Nothing is written."""

from __future__ import annotations

import socket
import time
from collections.abc import Iterator

from holdfast import AdminClient
from holdfast.errors import DeadlineExceeded, Unavailable
from holdfast_cli import checks
from holdfast_cli.checks.finding import Finding, Level, fine, note, problem
from holdfast_cli.commands.cluster.status import are_members_reachable, confirmed_status
from holdfast_cli.connection import ConnectionOptions
from holdfast_cli.deploy.inventory import Inventory
from holdfast_cli.output.console import counted
from holdfast_cli.output.nodes import is_responsive
from holdfast_cli.validation.scratch import scratch_tenants
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.settings.addresses import split_address
from holdfast_proto import meta_pb2 as pb

_CONNECT_S = 1.0


def node_subject(node: pb.NodeInfo) -> str:
    """Returns the name of a data node in the report."""
    return f"data node {node.id} ({node.tcp_address})"


def log_advice(unit: str) -> str:
    """Returns the advice for a daemon that does not respond."""
    return f"check its firewall, and its log: journalctl -u holdfast-{unit}"


def is_ready(admin: AdminClient, inventory: Inventory, data_nodes: int, since_s: float) -> bool:
    """Whether every daemon has started, every member votes, and data nodes have their groups.

    A node that is restarting can still be listed as up. So each member must accept a connection,
    and each data node must have sent a heartbeat after the monotonic time `since_s`.
    """
    waited_ms = 1000 * (time.monotonic() - since_s)
    try:
        status = admin.status()
    except (Unavailable, DeadlineExceeded) as error:
        if error.reason is Reason.UNTRUSTED:
            raise
        return False
    findings = [*_metanodes(status, inventory), *_datanodes(status, inventory, data_nodes)]
    return (
        all(finding.level is not Level.PROBLEM for finding in findings)
        and not any(member.learner for member in status.members)
        and all(node.load.epoch == status.epoch for node in status.nodes)
        and all(node.groups or node.state != pb.NODE_STATE_UP for node in status.nodes)
        and not any(node.groups_to_move for node in status.nodes)
        and all(_listens(one) for addresses in inventory.gateways.values() for one in addresses)
        and all(_listens(member.address) for member in status.members)
        and all(node.heartbeat_age_ms < waited_ms for node in status.nodes)
    )


def check_health(
    connection: ConnectionOptions, admin: AdminClient, inventory: Inventory, data_nodes: int
) -> tuple[pb.StatusReply, list[Finding]]:
    """Returns the cluster's status and the findings about it. Raises the cluster's errors."""
    status = confirmed_status(admin, are_members_reachable)
    findings = list(_metanodes(status, inventory))
    if not status.leader_id:
        return status, findings
    # This machine must reach every member, and their certificates must not be about to expire.
    reachable = ",".join(member.address for member in status.members if member.reachable)
    findings += [
        finding
        for finding in checks.check_reachable(reachable, connection.ca_file, connection.deadline_s)
        if finding.level is not Level.FINE
    ]
    findings += _datanodes(status, inventory, data_nodes)
    findings += [*checks.check_redundancy(admin), *checks.check_durable_capacity(admin)]
    if leftovers := scratch_tenants(admin):
        found = f"other validations are running, or were killed: {', '.join(leftovers)}"
        findings.append(note("tenants", found, "if none runs: holdfast validate --clean-up"))
    return status, findings


def _metanodes(status: pb.StatusReply, inventory: Inventory) -> Iterator[Finding]:
    subject, advice = "metadata nodes", log_advice("metanode")
    if not status.leader_id:
        yield problem(subject, "there is no leader", f"start a majority; for each, {advice}")
        return
    present = {member.address for member in status.members}
    faults = dict.fromkeys(set(inventory.metanodes) - present, "has not joined")
    faults |= {one.address: "is unreachable" for one in status.members if not one.reachable}
    for address in sorted(faults):
        yield problem(f"metadata node {address}", faults[address], advice)
    voters = sum(not member.learner for member in status.members)
    if not faults and voters < 3:
        yield note(subject, f"{counted(voters, 'voter')}: no failure is tolerated", "run 3 or 5")
    elif not faults:
        yield fine(subject, f"{voters} voters respond, and member {status.leader_id} leads")


def _datanodes(status: pb.StatusReply, inventory: Inventory, expected: int) -> Iterator[Finding]:
    subject, advice = "data nodes", log_advice("datanode")
    present = {node.tcp_address for node in status.nodes}
    faults = [
        problem(f"data node {address}", "has not joined", advice)
        for address in inventory.datanodes
        if address not in present
    ]
    for node in status.nodes:
        if not is_responsive(node):
            state = pb.NodeState.Name(node.state).removeprefix("NODE_STATE_").lower()
            next_step = f"`holdfast status` says whether it is sick; otherwise {advice}"
            faults.append(problem(node_subject(node), f"is {state}, and does not serve", next_step))
    if len(status.nodes) < max(1, expected) and not faults:
        found = f"{len(status.nodes)} of {max(1, expected)} have joined"
        faults.append(problem(subject, found, f"for each of the others, {advice}"))
    yield from faults
    if not faults:
        hosts = counted(len({node.host for node in status.nodes}), "host")
        encrypted = sum(node.tls for node in status.nodes)
        tls = {0: "without", len(status.nodes): "with"}.get(encrypted, f"{encrypted} of them with")
        yield fine(subject, f"{len(status.nodes)} up, on {hosts}, {tls} TLS")
    if any(node.groups_to_move for node in status.nodes):
        yield note(subject, "rebalancing is in progress", "validate again when it has ended")


def _listens(address: str) -> bool:
    try:
        socket.create_connection(split_address(address), _CONNECT_S).close()
    except OSError:
        return False
    return True
