"""Runs the checks of one validation in order, and collects their report."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from importlib import import_module
from typing import Any

from holdfast import AdminClient, Cluster, Transport, Volume
from holdfast.errors import DeadlineExceeded, HoldfastError, Unavailable
from holdfast.local_cluster.stop_signals import StopSignals
from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.checks.finding import Finding, Level, fine, note, problem
from holdfast_cli.connection import ConnectionOptions
from holdfast_cli.deploy.inventory import Inventory
from holdfast_cli.output.console import counted, inform
from holdfast_cli.output.nodes import is_responsive
from holdfast_cli.validation import data_path, health
from holdfast_cli.validation.measurement import NodeMeter, find_outliers
from holdfast_cli.validation.mount import exercise_mount
from holdfast_cli.validation.scratch import ScratchTenant, new_tenant_name, remove_tenant
from holdfast_gateways.runtime.checks import GatewayTarget
from holdfast_kvstore.reasons import Reason
from holdfast_proto import meta_pb2 as pb

_SEE_NODES = "see the findings for the data nodes, and run `holdfast doctor`"


@dataclass(frozen=True, slots=True)
class Plan:
    """What to validate. `holdfast validate --help` describes the fields."""

    inventory: Inventory
    data_nodes: int
    gateway_ca_file: str
    transport: Transport
    seconds_per_node: float
    wait_s: float
    outlier_factor: float
    reject_outliers: bool


@dataclass(slots=True)
class Report:
    """The findings, and the measurements of each data node as JSON values."""

    findings: list[Finding] = field(default_factory=list)
    nodes: list[dict[str, Any]] = field(default_factory=list)

    @property
    def is_accepted(self) -> bool:
        return all(finding.level is not Level.PROBLEM for finding in self.findings)


class Validation:
    """Runs every check. Use it on the main thread, because it handles signals."""

    def __init__(self, connection: ConnectionOptions, admin: AdminClient, plan: Plan) -> None:
        self._connection = connection
        self._admin = admin
        self._plan = plan
        self._report = Report()

    def run(self) -> Report:
        """Returns the report. After SIGINT, SIGTERM or SIGHUP it cleans up, and then raises
        KeyboardInterrupt."""
        signals = StopSignals()
        with signals.installed():
            with signals.interruptible():
                status = self._check_health()
            if status is not None and status.leader_id and any(map(is_responsive, status.nodes)):
                with self._reporting("tenants", "see the findings for the metadata nodes"):
                    with self._scratch_tenant() as tenant, signals.interruptible():
                        self._exercise(tenant, [node for node in status.nodes if node.groups])
        return self._report

    def _check_health(self) -> pb.StatusReply | None:
        expected = (self._plan.inventory, self._plan.data_nodes)
        try:
            if self._plan.wait_s:
                inform(f"waiting up to {self._plan.wait_s:g} s for the cluster to be ready")
                is_ready = partial(health.is_ready, self._admin, *expected, time.monotonic())
                with contextlib.suppress(DeadlineExceeded):
                    wait_for("", is_ready, self._plan.wait_s)
            status, findings = health.check_health(self._connection, self._admin, *expected)
        except (Unavailable, DeadlineExceeded) as error:
            if error.reason is Reason.UNTRUSTED:
                raise
            self._add(problem("metadata nodes", error.message, health.log_advice("metanode")))
            return None
        self._report.findings += findings
        return status

    @contextlib.contextmanager
    def _scratch_tenant(self) -> Iterator[ScratchTenant]:
        name, key = new_tenant_name(), ""
        try:
            key = self._admin.create_tenant(name).api_key
            yield ScratchTenant(self._connection, name, key)
        finally:
            try:
                remove_tenant(self._connection, self._admin, name, key)
            except HoldfastError as error:
                found = f"tenant {name} could not be deleted: {error.message}"
                advice = "run `holdfast validate --clean-up`"
                # Print the problem now too, because no report is printed after a stop signal.
                inform(f"{found}; {advice}")
                self._add(problem("clean-up", found, advice))

    def _exercise(self, tenant: ScratchTenant, owners: list[pb.NodeInfo]) -> None:
        redundancy = data_path.mirrored(owners)
        # Skip the durable checks if a node lacks flash. Creating a durable space would move all
        # placement groups off that node.
        without_flash = sum(not node.takes_durable for node in owners)
        volume = None
        with tenant.connect() as cluster:
            with self._reporting("KV blocks", _SEE_NODES):
                self._add(fine("KV blocks", data_path.exercise_blocks(cluster, redundancy)))
            if without_flash:
                found = f"not checked: {counted(without_flash, 'data node')} without flash"
                self._add(note("volumes", found, "volumes need flash on every data node"))
            else:
                with self._reporting("volumes", _SEE_NODES):
                    volume = data_path.create_volume(cluster, redundancy)
                    self._add(fine("volumes", data_path.exercise_files(volume)))
            if volume is not None:
                with self._reporting("triggers", health.log_advice("metanode")):
                    found = data_path.exercise_trigger(cluster, volume, 2 * tenant.deadline_s)
                    self._add(fine("triggers", found))
                with self._reporting("mount", "run `holdfast mount` by hand, and see its log"):
                    self._add(exercise_mount(tenant, volume))
            self._exercise_gateways(tenant, cluster, volume)
        with (
            self._reporting("measurement", _SEE_NODES),
            tenant.connect(self._plan.transport) as cluster,
        ):
            self._measure(cluster, list(filter(is_responsive, owners)), not without_flash)

    def _exercise_gateways(
        self, tenant: ScratchTenant, cluster: Cluster, volume: Volume | None
    ) -> None:
        plan = self._plan
        for protocol, addresses in plan.inventory.gateways.items():
            check = import_module(f"holdfast_gateways.{protocol}.check").check
            for address in addresses:
                target = GatewayTarget(
                    address, plan.gateway_ca_file, tenant, cluster, volume, self._admin, plan.wait_s
                )
                subject = f"{protocol} gateway {address}"
                with self._reporting(subject, health.log_advice(f"gateway@{protocol}")):
                    self._add(fine(subject, check(target)))

    def _measure(self, cluster: Cluster, nodes: list[pb.NodeInfo], durable: bool) -> None:
        plan = self._plan
        inform(f"measuring {counted(len(nodes), 'data node')} over {plan.transport}")
        meter = NodeMeter(cluster, [node.id for node in nodes], durable)
        meter.measure(plan.seconds_per_node)
        summaries = {node: it.summary() for node, it in meter.samples.items()}
        working = {node: it for node, it in summaries.items() if not meter.samples[node].error}
        outliers = find_outliers(working, plan.outlier_factor)
        for node in nodes:
            samples, subject = meter.samples[node.id], health.node_subject(node)
            if samples.error:
                self._add(problem(subject, samples.error, health.log_advice("datanode")))
            elif plan.transport == "rdma" and not samples.used_rdma:
                why = cluster.node_errors().get(node.id, "it does not offer RDMA")
                self._add(problem(subject, f"payload went over TCP: {why}", "run doctor on it"))
            if node.id in outliers:
                found = f"is an outlier: {', '.join(outliers[node.id])}"
                level = problem if plan.reject_outliers else note
                self._add(level(subject, found, "check its network link, its disk and its load"))
            self._report.nodes.append(
                {"id": node.id, "host": node.host, "address": node.tcp_address}
                | summaries[node.id]
                | {"outlier": node.id in outliers, "error": samples.error or None}
            )

    @contextlib.contextmanager
    def _reporting(self, subject: str, advice: str) -> Iterator[None]:
        """Turns an error into a finding, so that the other checks still run."""
        try:
            yield
        except (HoldfastError, OSError) as error:
            self._add(problem(subject, getattr(error, "message", str(error)), advice))

    def _add(self, finding: Finding) -> None:
        self._report.findings.append(finding)
