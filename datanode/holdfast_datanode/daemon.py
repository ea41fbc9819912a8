"""The data node's composition root, which creates, starts and stops all parts in order."""

from __future__ import annotations

import os
import secrets
import socket
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any

import structlog

from holdfast_datanode.cluster.catch_up import catch_up
from holdfast_datanode.cluster.knowledge import load_knowledge, store_knowledge
from holdfast_datanode.cluster.load import load_of
from holdfast_datanode.cluster.membership import Description, Membership
from holdfast_datanode.cluster.membership_client import MembershipClient, PeerTickets
from holdfast_datanode.cluster.missed_writes import MissedWrites
from holdfast_datanode.cluster.old_image import OldImage
from holdfast_datanode.cluster.standing import Standing
from holdfast_datanode.cluster.trust import SyncState, Trust
from holdfast_datanode.cluster.view import View
from holdfast_datanode.cluster.vitals import PeerProbe, Vitals
from holdfast_datanode.config import MIB, DataNodeConfig
from holdfast_datanode.host.drive import check_unused
from holdfast_datanode.host.machine_limits import (
    check_kernel,
    check_memory,
    log_rdma_ports,
    serving_limits,
)
from holdfast_datanode.host.rdma_port_watch import RdmaPortWatch
from holdfast_datanode.host.readiness import announce, announce_stop, reserve_address, taking_long
from holdfast_datanode.identity import DataDirectory, Identity, identity_on_flash
from holdfast_datanode.metrics import DataNodeCollector
from holdfast_datanode.native.factory import native_node
from holdfast_datanode.tls import NodeTls
from holdfast_datanode.workers import (
    Budget,
    ExpireWorker,
    FlashWatch,
    RebalanceWorker,
    RebuildWorker,
    ReleaseWorker,
    RepairBudgets,
    RepairWorker,
    RetentionWorker,
    ScrubWorker,
)
from holdfast_datanode.workers.flash_mark import FlashMarkWorker
from holdfast_datanode.workers.forecast import Forecast
from holdfast_datanode.workers.lag import LagFile
from holdfast_datanode.workers.rebuild import rebuild_budget
from holdfast_kvstore.errors import ConfigInvalid, HoldfastError, Internal, Unavailable
from holdfast_kvstore.runtime.files import raise_descriptor_limit
from holdfast_kvstore.runtime.jobs import Job, Jobs, JobStatus
from holdfast_kvstore.runtime.memory_room import room_for_memory
from holdfast_kvstore.runtime.metrics_server import MetricsServer, is_private
from holdfast_kvstore.security.master_keys import load_master_keys
from holdfast_kvstore.security.secret import load_secret
from holdfast_kvstore.security.tls_files import is_unknown_issuer, read_certificates
from holdfast_kvstore.settings.addresses import TLS_SCHEME, split_address
from holdfast_kvstore.upgrade import check_cluster_level
from holdfast_native import Node

_log = structlog.get_logger(__name__)
_THREAD_STOP_S = 2.0
_LEAVE_MS = 1_000
_LOOK_S = 0.1
_WITNESS_S = 1.0
_BUILDS_MAX = 3


class DataNode:
    """One data node of a cluster, which `run` starts, serves and shuts down.

    `run` blocks. `stop` may be called from any thread, but not from a signal handler.
    """

    def __init__(self, config: DataNodeConfig) -> None:
        self._config = config
        self._ending = threading.Event()
        self._fatal: HoldfastError | None = None
        self._jobs = Jobs()
        self._node: Node | None = None

    def stop(self) -> None:
        self._ending.set()

    def pause_workers(self) -> None:
        for thread in self._jobs.threads:
            thread.pause()

    def resume_workers(self) -> None:
        for thread in self._jobs.threads:
            thread.resume()

    def worker_statuses(self) -> list[JobStatus]:
        return self._jobs.statuses()

    def run(self) -> None:
        """Serves until `stop`. Raises ConfigInvalid, Unavailable (no metadata member within the
        join deadline), NativeError, and whatever the cluster refuses this node with."""
        with ExitStack() as parts:
            try:
                self._compose(parts)
            except Unavailable as error:
                if is_unknown_issuer(error.message):
                    raise ConfigInvalid(
                        f"members_ca_file {self._config.members_ca_file} is not the CA that "
                        f"signed the metadata nodes' certificates: {error.message}"
                    ) from None
                if not self._ending.is_set():
                    raise
            self._ending.wait()
            announce_stop()
            _log.info("stopping")
        _log.info("stopped")
        if self._fatal is not None:
            raise self._fatal

    def _compose(self, parts: ExitStack) -> None:
        config = self._config
        self._limits = serving_limits(config, raise_descriptor_limit(), room_for_memory())
        check_kernel()
        check_memory(config)
        if config.metrics.listen is not None:
            # Check the metrics port early. If the node failed on it after joining, each restart by
            # systemd would mark the node up and down again.
            with ExitStack() as taken:
                reserve_address(taken, config.metrics.listen)
        secret, ca_path = load_secret(config.secret), config.members_ca_file
        authority = None if ca_path is None else read_certificates(ca_path, "members_ca_file")
        self._tls = NodeTls(config)
        with taking_long():
            self._master_keys = load_master_keys(config.encryption)
        directory = parts.enter_context(DataDirectory(config.data_directory))
        metadata = MembershipClient(config.members, secret, authority)
        parts.callback(metadata.close)
        deadline_ms, on_flash = config.metadata_deadline_ms, identity_on_flash(config.flash.path)
        if config.flash.path is not None and on_flash is None:
            check_unused(config.flash.path)
        membership = Membership(metadata, directory, deadline_ms, self._end_with, on_flash=on_flash)
        incarnation = secrets.randbits(63) | 1
        known = membership.identity
        node, identity = self._start_node(parts, membership, directory, incarnation)
        node.set_first_epoch(membership.joined.epoch)
        view = View(
            identity.node,
            node,
            restored=config.flash.path is not None,
            held_spaces=lambda: node.stats().get("spaces", ()),
        )
        self._take_part(parts, node, view, membership, directory, is_new=identity != known)
        self._await_view(view)
        ports = parts.enter_context(RdmaPortWatch(node))
        metrics = self._start_metrics(parts, node, view, membership, ports)
        host, _ = split_address(self._config.listen)
        log_rdma_ports(node.rdma_devices, self._config.rdma.device, host)
        if config.rdma.enabled and not config.offers_rdma:
            _log.info("RDMA is off, because TLS does not cover it; see rdma.insecure_network")
        facts: dict[str, object] = {
            "node": identity.node,
            "incarnation": node.incarnation,
            "cluster_id": identity.cluster_id.hex(),
            "tcp_address": node.tcp_address,
            "unix_path": node.unix_path or "",
            "metrics_address": metrics,
            "process": os.getpid(),
        }
        announce(directory.ready_file, facts)
        _log.info("ready", **facts, **asdict(self._limits))

    def _take_part(
        self,
        parts: ExitStack,
        node: Node,
        view: View,
        membership: Membership,
        directory: DataDirectory,
        *,
        is_new: bool,
    ) -> None:
        flash, joined = self._config.flash, membership.joined
        restored, own_mark = flash.path is not None, node.flash_mark()
        is_old_image = own_mark is not None and (
            own_mark < joined.flash_mark or joined.flash_was_replaced
        )
        recovered_file = directory.recovered_file if restored else None
        trust = Trust(
            node,
            recovered_file,
            is_new=is_new,
            is_old_image=is_old_image,
            is_incomplete=joined.flash_is_incomplete,
        )
        membership.missed = MissedWrites(node.take_missed_writes)
        standing = membership.standing = Standing(node.set_cluster_time)
        marks = FlashMarkWorker(
            node,
            joined.flash_mark,
            directory.corruption_file,
            accepts_old_image=flash.accept_old_image,
            is_excluded=lambda: standing.is_excluded,
        )
        workers, lag_file, forecast = self._make_workers(node, view, membership, directory, trust)
        vitals = self._start_watches(parts, node, view, membership, lag_file)
        self._start_workers(parts, view, [*workers, marks] if restored else workers)
        # Shutdown runs these callbacks in reverse: stop heartbeats, leave the cluster, stop the
        # background work, and finish the requests in flight.
        parts.callback(membership.leave, _LEAVE_MS)
        parts.callback(trust.end_lease)
        parts.callback(membership.stop, _THREAD_STOP_S)
        old_image = None
        if is_old_image and not flash.accept_old_image:
            old_image = OldImage(node, view, membership.peer_ticket, joined)

        def before_return() -> None:
            if old_image is not None:
                old_image.settle()
            catch_up(node, view, membership.peer_ticket)

        def load() -> dict[str, Any]:
            found = load_of(node.stats(), durable_only=flash.durable_only)
            marks.note_corruption(found["corrupt"])
            found["connections_max"] = self._limits.connections_max
            found["is_encrypted"] = bool(self._master_keys)
            found["jobs"], found["is_flash_incomplete"] = self._jobs.report(), trust.is_recovering
            found["vitals"] = vitals.measure(found, is_behind=not trust.is_current)
            found["rebuild_left_s"] = forecast.left_s(found["chunks_to_rebuild"])
            return found | {"flash_mark": marks.mark, "had_corruption": marks.had_corruption}

        membership.start(
            view,
            load,
            before_return,
            restored=restored,
            on_heard=trust.renew,
            take_denials=lambda: node.take_denials(),  # noqa: PLW0108
        )

    def _start_watches(
        self, parts: ExitStack, node: Node, view: View, membership: Membership, lag_file: LagFile
    ) -> Vitals:
        """Starts the jobs that a pause of the background work must not stop."""
        probe = PeerProbe(node, view, PeerTickets(membership.peer_ticket).current)
        jobs, vitals = Jobs(), Vitals(probe, self._config.data_directory)
        for job in (lag_file, *vitals.jobs):
            jobs.start(job)
        jobs.every("witness", membership.witness.store, _WITNESS_S)
        parts.callback(jobs.stop, _THREAD_STOP_S)
        return vitals

    def _start_node(
        self,
        parts: ExitStack,
        membership: Membership,
        directory: DataDirectory,
        incarnation: int,
    ) -> tuple[Node, Identity]:
        """Builds and starts the native node, and joins the cluster with its current address.

        The native node cannot be built without a node id. So a new node reserves its address and
        joins first, to get an id. A node that has an id starts listening first, and then joins. If
        the join assigns a new id because the node was removed, the native node is built again.
        """
        config = self._config
        listen = config.listen
        identity = membership.identity
        joined: Description | None = None
        taken = parts.enter_context(ExitStack())
        if identity is None:
            listen = reserve_address(taken, listen)
            joined = self._describe(incarnation, listen)
            identity = self._join(membership, joined)
        for _ in range(_BUILDS_MAX):
            failed = directory.flash_failed_file
            if failed.exists():
                _log.warning(
                    "flash failed in an earlier run; verifying its contents before serving"
                )
            with taking_long():
                node = native_node(
                    config,
                    identity,
                    incarnation,
                    limits=self._limits,
                    flash_failed_file=failed,
                    known_spaces=list(load_knowledge(directory.knowledge_file).spaces),
                    master_keys=self._master_keys,
                )
            if not node.stats().get("flash_failed", 0):
                failed.unlink(missing_ok=True)
            self._node = node
            stop = parts.enter_context(ExitStack())
            stop.callback(node.stop, config.stop_deadline_ms)
            stop.enter_context(self._tls.applied_to(node))
            node.set_trust(SyncState.RECOVERING, 0)  # `Trust` sets the real state later.
            self._serve(node, listen)
            taken.close()
            present = self._describe(node.incarnation, node.tcp_address)
            given = identity if present == joined else self._join(membership, present)
            if given == identity:
                return node, identity
            _log.warning(
                "the cluster assigned a different node id", before=identity.node, node=given.node
            )
            stop.close()
            identity, joined = given, None
        raise Internal(
            f"cannot join: the cluster assigned this node a different id {_BUILDS_MAX} times in a "
            "row"
        )

    def _serve(self, node: Node, listen: str) -> None:
        unix_path = self._config.unix_path
        if unix_path is not None:
            unix_path.parent.mkdir(parents=True, exist_ok=True)
        node.start(listen, str(unix_path) if unix_path is not None else None)

    def _join(self, membership: Membership, description: Description) -> Identity:
        return membership.join(description, self._config.join_deadline_s * 1000, self._ending)

    def _describe(self, incarnation: int, tcp_address: str) -> Description:
        config = self._config
        scheme = "" if config.tls is None else TLS_SCHEME
        return Description(
            incarnation=incarnation,
            tcp_address=scheme + (config.advertise or tcp_address),
            unix_path=_as_text(config.unix_path) if config.unix_path is not None else "",
            boot_id=Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip(),
            host=config.host or socket.gethostname(),
            rack=config.rack,
            weight=config.placement_weight,
            capacity_bytes=config.cache_mib * MIB,
            takes_durable=self._takes_durable,
        )

    def _takes_durable(self) -> bool:
        flash = self._config.flash
        if self._node is None or flash.path is None or not flash.durable_percent:
            return False
        return not self._node.stats().get("flash_failed", 0)

    def _make_workers(
        self, node: Node, view: View, membership: Membership, directory: DataDirectory, trust: Trust
    ) -> tuple[list[Job], LagFile, Forecast]:
        pace = self._config.workers

        def tickets() -> Callable[[], bytes]:
            return PeerTickets(membership.peer_ticket).current

        for_rebuilds = rebuild_budget(pace, client_share=lambda: membership.standing.client_share)
        budgets = RepairBudgets(for_rebuilds, Budget(pace.move_mib_per_s * MIB))
        scrub = ScrubWorker(
            node, pace.scrub_within_s, pace.scrub_mib_per_s, directory.scrubbed_file
        )
        repair = RepairWorker(
            node, view, tickets(), pace, budgets, trust, membership.missed, on_damage=scrub.hurry
        )
        report = membership.report_moves
        store = partial(store_knowledge, directory.knowledge_file)
        rebuild = RebuildWorker(
            node, view, tickets(), pace, budget=budgets.rebuild, durable_status=repair.status
        )
        workers: list[Job] = [
            RebalanceWorker(node, view, tickets(), report, pace, repair, budget=budgets.move),
            rebuild,
            repair,
            ReleaseWorker(node, view, pace.release_after_ms, store=store),
            ExpireWorker(node, pace.expire_interval_ms),
            RetentionWorker(node.retentions, directory.retentions_file, self._master_keys),
            scrub,
        ]
        if self._config.flash.path is not None:
            workers.append(FlashWatch(node.stats, directory.flash_failed_file))
        forecast = Forecast(lambda: rebuild.status()["chunks_rebuilt"])
        return workers, LagFile(directory.lag_file, view, trust, rebuild), forecast

    def _start_workers(self, parts: ExitStack, view: View, workers: list[Job]) -> None:
        pace = self._config.workers
        for worker in workers:
            view.on_change(worker.wake)
            self._jobs.start(worker)
        parts.callback(self._jobs.stop, pace.move_step_deadline_ms / 1000 + _THREAD_STOP_S)

    def _await_view(self, view: View) -> None:
        ends_at_s = time.monotonic() + self._config.join_deadline_s
        while not view.wait_applied(_LOOK_S):
            if self._ending.is_set() or time.monotonic() >= ends_at_s:
                raise Unavailable(
                    "no metadata member sent the cluster map within "
                    f"{self._config.join_deadline_s} s: check {', '.join(self._config.members)}"
                )
        assert view.map is not None
        check_cluster_level(view.map.level)

    def _start_metrics(
        self, parts: ExitStack, node: Node, view: View, membership: Membership, ports: RdmaPortWatch
    ) -> str:
        listen = self._config.metrics.listen
        if listen is None:
            return ""

        def membership_values() -> dict[str, float]:
            values: dict[str, float] = {
                "connections_max": self._limits.connections_max,
                "map_epoch": view.epoch,
                "heartbeats_failed": membership.heartbeats_failed,
                **ports.metric_values(),
            }
            if (expiry_s := self._tls.expiry_s) is not None:
                values["certificate_days_left"] = (expiry_s - time.time()) / 86_400
            return values

        token = self._config.metrics.token
        names = (lambda: view.tenant_names) if is_private(listen, token) else dict
        collector = DataNodeCollector(node.stats, self._jobs.statuses, membership_values, names)
        server = MetricsServer(listen, collector, token=token)
        parts.callback(server.close)
        return server.address

    def _end_with(self, error: HoldfastError) -> None:
        self._fatal = error
        self._ending.set()


def _as_text(path: Path) -> str:
    """Decodes a path as UTF-8. In an ASCII locale, protobuf would refuse `str(path)`."""
    return os.fsencode(path).decode()
