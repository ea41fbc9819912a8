"""The metadata daemon, which creates and connects all parts of a member."""

from __future__ import annotations

import asyncio
import gc
import os
import signal
import sys
from collections import ChainMap
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import structlog
import uvloop

from holdfast_kvstore.backup_file import disks_of
from holdfast_kvstore.errors import ConfigInvalid, HoldfastError, Unavailable
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.allocator import keep_freed_memory
from holdfast_kvstore.runtime.logs import configure_logging
from holdfast_kvstore.runtime.metrics_server import MetricsServer
from holdfast_kvstore.runtime.request_metrics import RequestMetrics
from holdfast_kvstore.security.reloading import Reloading
from holdfast_kvstore.security.secret import load_secret
from holdfast_kvstore.security.tls_files import only_certificates, read_certificates
from holdfast_kvstore.text import printable
from holdfast_metanode import identity
from holdfast_metanode.audit.aggregator import Aggregator
from holdfast_metanode.auth.ticket_issuer import TicketIssuer
from holdfast_metanode.clock import SystemClock
from holdfast_metanode.cluster import member_folder
from holdfast_metanode.cluster.clock_watch import ClockWatch
from holdfast_metanode.cluster.comparison import Comparison, report_damage
from holdfast_metanode.cluster.context import MemberContext, tenant_share_bytes
from holdfast_metanode.cluster.demand_exchange import exchange_demand
from holdfast_metanode.cluster.disk_room import check_disks, naming_full_disk
from holdfast_metanode.cluster.enrollment import Enrollment, configured_peers
from holdfast_metanode.cluster.failure_detector import FailureDetector
from holdfast_metanode.cluster.flash_marks import log_flash_marks
from holdfast_metanode.cluster.join import JoinClient, Registrar
from holdfast_metanode.cluster.leadership import Leadership
from holdfast_metanode.cluster.member_health import MemberHealth
from holdfast_metanode.cluster.notifiers import AppendNotifier, WatchNotifier
from holdfast_metanode.cluster.repair import RepairNeededError, note_peers, open_state
from holdfast_metanode.cluster.survey import Survey
from holdfast_metanode.cluster.tenant_gate import TenantGate
from holdfast_metanode.cluster_clock import ClusterClock
from holdfast_metanode.commands.machine import StateMachine
from holdfast_metanode.config import MetanodeConfig
from holdfast_metanode.controller.audit_writer import AuditWriter
from holdfast_metanode.controller.backup_schedule import BackupSchedule
from holdfast_metanode.controller.collector import Collector
from holdfast_metanode.controller.event_publisher import EventPublisher
from holdfast_metanode.controller.export_watch import ExportWatch
from holdfast_metanode.controller.health import watch_health
from holdfast_metanode.controller.recalls import RecallTimer
from holdfast_metanode.controller.reconciler import Reconciler
from holdfast_metanode.controller.scan.scanner import Scanner
from holdfast_metanode.controller.sick_nodes import SickNodes
from holdfast_metanode.controller.sites import SiteJobs
from holdfast_metanode.data_key import open_log, unlock
from holdfast_metanode.metrics import MemberCollector
from holdfast_metanode.qos.scheduler import OperationScheduler
from holdfast_metanode.raft.channels import Channels, TlsFiles
from holdfast_metanode.raft.driver import HostDriver
from holdfast_metanode.raft.guard import LogGuard
from holdfast_metanode.raft.host import HostConfig, RaftHost
from holdfast_metanode.raft.interfaces import ThreadJobs, TurnReport
from holdfast_metanode.raft.peers import PeerAddresses, PeerNetwork
from holdfast_metanode.raft.proposer import Proposer
from holdfast_metanode.raft.requests import Item
from holdfast_metanode.raft.snapshots import SnapshotLimits
from holdfast_metanode.raft.start import recover
from holdfast_metanode.server.listener import raise_descriptor_limit
from holdfast_metanode.server.server import Server
from holdfast_metanode.services.calls.key_uses import KeyUses
from holdfast_metanode.services.operators.activity import record_history
from holdfast_metanode.upgrade.steps import Migration
from holdfast_native import EncryptionKey, NativeError, RaftConfig, RaftLog, RaftLogInUseError
from holdfast_proto.members_pb2 import MemberReport

_LOG = structlog.get_logger("daemon")
_SWITCH_INTERVAL_S = 0.0005
_GC_ALLOCATIONS = 20_000
_BACKGROUND_JOBS_MAX = 2
_THREADS_MAX = 32
"""The size of the default thread pool. It is large, as jobs may block on data nodes for long."""
_HAND_OVER_S = 1.0
_AUDIT_DRAIN_S = 0.5
_REPAIRS_MAX = 8
"""After this many repairs, the process leaves the next start to its supervisor."""


class Metanode:
    """One metadata member, which is created and used on one event loop.

    `repaired` describes a repair that preceded this start. Raises RepairNeededError.
    """

    def __init__(self, config: MetanodeConfig, repaired: str = "") -> None:
        self._config = config
        self._clock = ClusterClock(
            SystemClock(), config.member.data / "clock.json", config.volumes.gc_grace_s * 1000
        )
        self._secret = load_secret(config.cluster.secret)
        self._tls = None if config.tls is None else TlsFiles.follow(config.tls)
        self._node_ca = _follow_node_ca(config)
        self._loop = asyncio.get_running_loop()
        self._failure: asyncio.Future[None] = self._loop.create_future()
        self._tasks: list[asyncio.Task[None]] = []
        identity.claim(config.member.data, config.member.id)
        self._data_key = data_key = unlock(config)
        self._peer_addresses = PeerAddresses(
            {m.id: m.address for m in config.cluster.initial_members}
        )
        self._noted_peers: list[str] | None = None
        self._channels = Channels(self._secret, self._clock.unix_ms, self._tls)
        self._executor = ThreadPoolExecutor(_BACKGROUND_JOBS_MAX, "raft-job")
        self._log = _open_log(config.member.data, data_key)
        try:
            self._store = open_state(config, data_key, self._log.recovered(), self._channels)
        except RepairNeededError:
            self._log.close()
            raise
        self._repaired = repaired or self._store.repaired
        if not self._store.damage:
            self._store.on_damage = self._on_damage
        self._machine = StateMachine(self._store)
        self._notifier = WatchNotifier(self._machine)
        self._appends = AppendNotifier()
        # If damage to the store causes a fatal error, `_on_damage` has already reported the damage.
        self._driver = HostDriver(self._fatal)
        self._host = self._make_host()
        self._host.applier.is_watched = self._appends.has_waiters
        deadline_ms = config.raft.command_deadline_ms
        self._proposer = Proposer(
            self._host,
            self._machine,
            self._clock,
            deadline_ms,
            lambda: tenant_share_bytes(self._store, self._machine, config),
            lambda: check_disks(config, self._health),
        )
        self._requests = RequestMetrics()
        self._health = MemberHealth()
        self._refusals = Aggregator(self._clock)
        self._audit_writer: AuditWriter | None = None
        self._key_uses = KeyUses(self._clock)
        self._server: Server | None = None
        self._metrics: MetricsServer | None = None
        self.address = ""
        """The address at which other members reach this one. It is set by `start`."""

    def _make_host(self) -> RaftHost:
        config = self._config
        raft = config.raft
        host_config = HostConfig(
            RaftConfig(
                config.member.id,
                election_ticks=raft.election_ticks,
                heartbeat_ticks=raft.heartbeat_ticks,
            ),
            raft.tick_ms,
            raft.inbox_items_max,
            SnapshotLimits(
                raft.compact_entries,
                raft.compact_bytes,
                raft.keep_entries,
                raft.snapshot_transfer_ms,
                raft.verify_interval_s * 1000,
            ),
            raft.lease_reads,
        )
        initial_voters = [member.id for member in config.cluster.initial_members]
        recovered = recover(self._log, self._machine, self._store, initial_voters)
        record = member_folder.load_record(config.member.data)
        guard = LogGuard(config.member.id, recovered, self._machine, self._clock, record)
        self._clock.has_history = not guard.is_empty
        guard.is_asking = not guard.is_empty and bool(configured_peers(config))
        disks = disks_of(config.member.data)
        self._network = PeerNetwork(
            config.member.id, self._peer_addresses, self._channels, self._cluster_id, self._report,
            raft.snapshot_transfer_ms / 1000, partial(_greeting, guard, disks),
        )  # fmt: skip
        return RaftHost(
            host_config,
            recovered,
            log=self._log,
            guard=guard,
            machine=self._machine,
            store=self._store,
            clock=self._clock,
            network=self._network,
            jobs=ThreadJobs(self._executor),
            syncs=self._driver,
            seed=int.from_bytes(os.urandom(8), "little"),
            address_of=self._peer_addresses.address_of,
            tell=self._tell,
        )

    def _cluster_id(self) -> bytes:
        with self._machine.view() as view:
            return view.cluster().cluster_id if view.bootstrapped() else b""

    def _report(self, item: Item) -> None:
        # If the inbox is full, drop the report. The next heartbeat produces it again.
        with suppress(HoldfastError):
            self._host.submit(item)

    def _tell(self, report: TurnReport) -> None:
        if report.cluster_changed:
            self._learn_members()
            self._notifier.refresh()
        self._appends.notify(report.appended_to)
        self._notifier.end_turn()
        report.tell()

    def _learn_members(self) -> None:
        with self._machine.view() as view:
            self._peer_addresses.learn((member.id, member.address) for member in view.members())
        addresses = self._peer_addresses.addresses_of_others(self._config.member.id)
        if addresses != self._noted_peers and (cluster_id := self._cluster_id()):
            note_peers(self._config.member.data, cluster_id, addresses)
            self._noted_peers = addresses

    def _on_damage(self) -> None:
        self._fatal(RepairNeededError(f"its live state was damaged: {self._store.damage}"))
        raise Unavailable(
            "this member's metadata store is damaged and being repaired: try again",
            reason=Reason.REPAIRING,
        )

    def _fatal(self, error: BaseException) -> None:
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._fail, error)

    def _fail(self, error: BaseException) -> None:
        if not self._failure.done():
            self._failure.set_exception(error)

    async def start(self) -> None:
        """Starts the server and all jobs. Raises FailedPrecondition if it cannot listen."""
        member = self._context()
        gate, migration = TenantGate(member), Migration(member)
        self._server = Server(member, self._tls, self._requests, self._key_uses, gate, migration)
        self.address = self._server.address
        collector, publisher = Collector(member), EventPublisher(member)
        self._metrics = self._serve_metrics(member, ChainMap(publisher.counts, collector.counts))
        self._learn_members()
        self._notifier.refresh()
        self._spawn(ClockWatch(member, self._channels).run())
        join_client = JoinClient(self._channels, self._config.member.id, self.address)
        enrollment = Enrollment(member, self._channels, join_client, self._data_key)
        enrollment.begin_if_alone()
        await self._server.start()
        self._driver.start(self._host)
        self._spawn(enrollment.run())
        self._spawn(Survey(member, self._channels).run())
        self._spawn(watch_health(member))
        self._spawn(member.leadership.run(member.jobs))
        self._spawn(Reconciler(member, member.leadership, self.address).run())
        self._spawn(SickNodes(member).run())
        self._spawn(Registrar(join_client, member, self.address).run())
        self._spawn(migration.run())
        self._spawn(self._start_jobs(member, migration, gate, collector, publisher))
        if self._store.damage:
            report_damage(member, self._store.damage)
        self._spawn(self._server.run())
        metrics = "" if self._metrics is None else self._metrics.address
        _LOG.info(
            "listening", address=self.address, id=self._config.member.id, metrics_address=metrics
        )
        if self._config.member.ready_file is not None:
            _write_whole(self._config.member.ready_file, f"{self.address}\n")

    async def _start_jobs(
        self,
        member: MemberContext,
        migration: Migration,
        *jobs: TenantGate | Collector | EventPublisher,
    ) -> None:
        """Starts the jobs that rely on the rules of a cluster that serves."""
        await migration.has_level.wait()
        self._audit_writer = AuditWriter(member, self._channels)
        for job in (*jobs, self._audit_writer):
            self._spawn(job.run())
        for kind in (Scanner, BackupSchedule, ExportWatch, SiteJobs, RecallTimer):
            self._spawn(kind(member).run())
        self._spawn(log_flash_marks(member))
        self._spawn(record_history(member))
        self._spawn(self._key_uses.run(member, self._channels))
        self._spawn(exchange_demand(member, self._channels))
        self._spawn(Comparison(member, self._channels, self._repaired).run())

    def _context(self) -> MemberContext:
        config = self._config
        detector = FailureDetector(config.nodes.down_after_ms, config.nodes.out_after_ms)
        return MemberContext(
            config=config,
            clock=self._clock,
            secret=self._secret,
            store=self._store,
            machine=self._machine,
            host=self._host,
            proposer=self._proposer,
            peer_addresses=self._peer_addresses,
            notifier=self._notifier,
            appends=self._appends,
            detector=detector,
            leadership=Leadership(lambda: self._host.role_status, self._clock, detector),
            tickets=TicketIssuer(self._clock, config.ticket_life_s, self._clock.require_certain),
            scheduler=OperationScheduler(self._clock, config.qos.operations_in_flight),
            refusals=self._refusals,
            node_ca=self._node_ca,
            vitals=self._driver.vitals,
            health=self._health,
        )

    def _serve_metrics(
        self, member: MemberContext, counts: Mapping[str, int]
    ) -> MetricsServer | None:
        listen = self._config.metrics.listen
        if listen is None:
            return None
        collector = MemberCollector(member, self._tls, self._requests, counts)
        return MetricsServer(listen, collector, token=self._config.metrics.token)

    def _spawn(self, coroutine: Any) -> None:
        task: asyncio.Task[None] = self._loop.create_task(coroutine)
        task.add_done_callback(self._task_ended)
        self._tasks.append(task)

    def _task_ended(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self._fail(error)

    async def failed(self) -> None:
        """Waits for a fatal error of this member, and raises it."""
        await asyncio.shield(self._failure)

    async def _hand_over(self) -> None:
        """Transfers leadership to the most up-to-date voter, so that no election is needed."""
        status = self._host.status
        voters = set(status.configuration.voters) - {self._config.member.id}
        able = [
            found for found in status.progress
            if found.member_id in voters and found.recently_active
        ]  # fmt: skip
        if not self._host.role_status.leads or not able:
            return
        new_leader = max(able, key=lambda it: (it.member_id not in self._health.sick, it.matched))
        with suppress(HoldfastError, TimeoutError):
            async with asyncio.timeout(_HAND_OVER_S):
                await self._proposer.transfer_leader(new_leader.member_id)
                await self._proposer.wait_for_step_down(_HAND_OVER_S)

    async def stop(self) -> bool:
        """Shuts the member down. Returns False if a sync of the Raft log did not end in time."""
        ready_file = self._config.member.ready_file
        if ready_file is not None:
            ready_file.unlink(missing_ok=True)
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if self._audit_writer is not None:
            await self._audit_writer.drain(_AUDIT_DRAIN_S)
        await self._hand_over()
        self._notifier.close()
        grace_s = self._config.member.stop_deadline_ms / 1000
        self._appends.refuse("is shutting down")
        if self._server is not None:
            await self._server.stop(min(grace_s / 4, 1.0))
        await self._network.close()
        self._channels.close()
        if self._metrics is not None:  # The metrics server reads the store, so it closes first.
            await asyncio.to_thread(self._metrics.close)
        stopped = await self._driver.stop(grace_s / 2)
        self._executor.shutdown(wait=False, cancel_futures=True)
        if stopped:
            self._log.close()
        self._machine.release()
        self._store.close()
        if not self._failure.done():
            self._failure.cancel()
        _LOG.info("stopped", clean=stopped)
        return stopped


def _open_log(data: Path, data_key: EncryptionKey | None) -> RaftLog:
    """Opens the Raft log. It takes the log's lock before it applies any pending replacement."""
    try:
        log = open_log(data, data_key)
        if member_folder.has_changes(data):
            log.close()
            member_folder.finish_changes(data)
            log = open_log(data, data_key)
    except RaftLogInUseError as error:
        raise ConfigInvalid(
            f"member.data {data} is in use by another member: give each member a folder of its own"
        ) from error
    return log


def _follow_node_ca(config: MetanodeConfig) -> Callable[[], bytes]:
    if (path := config.nodes_ca_file) is None:
        return bytes
    name = "nodes.ca_file" if config.nodes.ca_file else "tls.ca_file"
    return Reloading([path], lambda: only_certificates(read_certificates(path, name))).current


def _write_whole(path: Path, text: str) -> None:
    partial = path.with_name(path.name + ".partial")
    partial.write_text(text)
    partial.chmod(0o644)  # The address is no secret, and another user may wait for it.
    partial.rename(path)


def _greeting(guard: LogGuard, disks: list[str], to: int) -> MemberReport:
    report = guard.report(to)
    report.disks.extend(disks)
    return report


async def serve(config: MetanodeConfig) -> None:
    """Runs one member until SIGTERM or SIGINT, repairing it as needed. Raises fatal errors."""
    loop = asyncio.get_running_loop()
    loop.set_default_executor(ThreadPoolExecutor(_THREADS_MAX, "job"))
    wanted = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, wanted.set)
    asked_to_stop, repaired = asyncio.ensure_future(wanted.wait()), ""
    try:
        for _ in range(_REPAIRS_MAX):
            try:
                await _serve_once(Metanode(config, repaired), config, asked_to_stop)
            except RepairNeededError as needed:
                repaired = str(needed)
                _LOG.error("repairing the metadata store", reason=repaired)
                if (replacement := needed.replacement) is not None:
                    asked_to_stop.add_done_callback(replacement.cancel)
                    try:
                        await asyncio.to_thread(replacement.run)
                    except HoldfastError:
                        if not wanted.is_set():
                            raise
            if wanted.is_set():
                return
        raise Unavailable(f"the metadata store keeps being damaged ({repaired}): check the disk")
    finally:
        asked_to_stop.cancel()


async def _serve_once(
    node: Metanode, config: MetanodeConfig, asked_to_stop: asyncio.Future[Any]
) -> None:
    failed = asyncio.ensure_future(node.failed())
    try:
        await node.start()
        await asyncio.wait([asked_to_stop, failed], return_when=asyncio.FIRST_COMPLETED)
        if failed.done():
            failed.result()
    finally:
        failed.cancel()
        await asyncio.gather(failed, return_exceptions=True)
        deadline_s = config.member.stop_deadline_ms / 1000
        if not await asyncio.wait_for(node.stop(), deadline_s) and not asked_to_stop.done():
            raise Unavailable("a sync of the failed member's log did not end: check the disk")


def run(config: MetanodeConfig) -> int:
    """Runs the daemon. Returns 0 after a signal, 1 after a failure, or 2 for invalid settings."""
    configure_logging(config.log_level, member=config.member.id)
    identity.make_files_private()
    raise_descriptor_limit()
    keep_freed_memory()
    # Calls create few reference cycles, and a full collection would stall all calls.
    gc.freeze()
    gc.set_threshold(_GC_ALLOCATIONS)
    # The thread that syncs the Raft log must not wait long for the GIL.
    sys.setswitchinterval(_SWITCH_INTERVAL_S)
    try:
        with naming_full_disk(config.member.data):
            uvloop.run(serve(config))
    except ConfigInvalid as error:
        print(f"holdfast metanode: {printable(error.message)}", file=sys.stderr)
        return 2
    except (HoldfastError, NativeError) as error:
        print(f"holdfast metanode: {printable(str(error))}", file=sys.stderr)
        return 1
    except Exception as error:
        _LOG.critical("member failed", error=repr(error), exc_info=True)
        return 1
    return 0
