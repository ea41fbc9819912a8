"""The components of a running member, shared by the services and the controller."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field

import structlog

from holdfast_kvstore.errors import NotLeader, StorageFull, Unavailable
from holdfast_kvstore.runtime.jobs import Jobs
from holdfast_kvstore.security.secret import Secret
from holdfast_metanode.audit.aggregator import Aggregator
from holdfast_metanode.auth.ticket_issuer import TicketIssuer
from holdfast_metanode.cluster.activity import ActivityHistory
from holdfast_metanode.cluster.cache_statistics import CacheStatistics
from holdfast_metanode.cluster.failure_detector import FailureDetector
from holdfast_metanode.cluster.gateway_registry import GatewayRegistry
from holdfast_metanode.cluster.gateway_roster import GatewayRoster
from holdfast_metanode.cluster.leadership import Leadership
from holdfast_metanode.cluster.member_health import MemberHealth
from holdfast_metanode.cluster.missed_writes import MissedWriteCounts
from holdfast_metanode.cluster.node_reports import NodeReports
from holdfast_metanode.cluster.notifiers import AppendNotifier, WatchNotifier
from holdfast_metanode.cluster.scan_results import ScanResults
from holdfast_metanode.cluster_clock import ClusterClock
from holdfast_metanode.commands.files.context import STORE_FULL
from holdfast_metanode.commands.machine import StateMachine
from holdfast_metanode.config import MetanodeConfig
from holdfast_metanode.qos.scheduler import OperationScheduler
from holdfast_metanode.raft.host import RaftHost
from holdfast_metanode.raft.peers import PeerAddresses
from holdfast_metanode.raft.proposer import Proposer
from holdfast_metanode.raft.vitals import VitalsMeter
from holdfast_metanode.state.accounting.limits import default_share
from holdfast_metanode.state.view import StateView
from holdfast_metanode.store.interface import Store
from holdfast_metanode.upgrade.rules import Rules
from holdfast_proto.jobs_pb2 import JobReport
from holdfast_proto.recovery_pb2 import Problem

_LOG = structlog.get_logger("cluster")
_STORE_NEARLY_FULL_SHARE = 0.7
_STORE_FULL_SHARE = 0.8
"""When the store uses more than this share of `raft.state_bytes_max`, tenants cannot add to it. The
remaining space is reserved for deletes and for operators."""
_STORE_OVERDRAWN_SHARE = 0.9
_AILMENTS_NAMED_MAX = 3
_AILMENTS_MAX = 100
"""The most subjects of one check that get a series of the metric `ailment`."""
_LEADER_CHECKS = ("rebuild", "scan")
"""The checks that only the leader runs, besides those that report ailments."""


@dataclass(frozen=True, slots=True)
class Ailment:
    """What is wrong with one part of the cluster."""

    subject: str
    """The part, such as `data node 3`."""
    cause: str
    """A short word for the metric's label, such as `disk_hung`."""
    found: str
    """A sentence that names both."""


class Problems:
    """The problems that background jobs have noticed, at most one for each check. Thread-safe.

    `status`, `doctor`, the console and the metric `problem` all show this one list.
    """

    def __init__(self) -> None:
        self._by_check: dict[str, Problem] = {}
        self._checks: set[str] = set()
        self._ailments: dict[str, Sequence[Ailment]] = {}

    def report(self, check: str, found: str, advice: str, *, is_urgent: bool = False) -> None:
        """Shows a problem until `clear` is called. An urgent one makes the cluster unhealthy."""
        self._checks.add(check)
        if check not in self._by_check:
            _LOG.warning("found a problem", check=check, found=found, advice=advice)
        self._by_check[check] = Problem(
            check=check, found=found, advice=advice, is_urgent=is_urgent
        )

    def report_each(
        self, check: str, ailments: Sequence[Ailment], advice: str, *, is_urgent: bool = False
    ) -> None:
        """Shows all parts that a check of the leader has found ailing. None clears the check."""
        if not ailments:
            self.clear(check)
            return
        found = "; ".join(it.found for it in ailments[:_AILMENTS_NAMED_MAX])
        if (more := len(ailments) - _AILMENTS_NAMED_MAX) > 0:
            found += f"; and {more} more"
        self._ailments[check] = ailments[:_AILMENTS_MAX]
        self.report(check, found, advice, is_urgent=is_urgent)

    def clear_as_follower(self) -> None:
        """Clears the problems that only the leader can judge."""
        for check in {*self._ailments.copy(), *_LEADER_CHECKS} & self._by_check.keys():
            self.clear(check)

    def clear(self, check: str) -> None:
        self._checks.add(check)
        self._ailments.pop(check, None)
        if self._by_check.pop(check, None) is not None:
            _LOG.info("a problem has ended", check=check)

    def update(
        self, check: str, found: str, advice: str, *, exists: bool, is_urgent: bool = False
    ) -> None:
        """Reports the problem of a check if it `exists`, and clears it otherwise."""
        if exists:
            self.report(check, found, advice, is_urgent=is_urgent)
        else:
            self.clear(check)

    def current(self) -> list[Problem]:
        return sorted(self._by_check.copy().values(), key=lambda problem: problem.check)

    def ailments(self) -> list[tuple[str, Ailment]]:
        """Returns the current ailments, each with its check."""
        return [(check, it) for check, each in self._ailments.copy().items() for it in each]

    def by_check(self) -> dict[str, bool]:
        """Returns whether each check that has run has a problem now."""
        return {check: check in self._by_check for check in self._checks.copy()}


def used_bytes(store: Store, machine: StateMachine) -> int:
    """Returns `store.used_bytes`, which changes only when entries are applied."""
    if (found := machine.memo.get(used_bytes)) is None:
        found = machine.memo[used_bytes] = store.used_bytes
    return int(found)


def tenant_share_bytes(store: Store, machine: StateMachine, config: MetanodeConfig) -> int:
    """Returns how many bytes of the metadata store a tenant may use if it has no explicit limit."""
    bytes_max = config.raft.state_bytes_max
    free_bytes = int(_STORE_FULL_SHARE * bytes_max) - used_bytes(store, machine)
    return default_share(bytes_max, free_bytes)


@dataclass(frozen=True, slots=True)
class MemberContext:
    """The parts of one running member, made by the daemon."""

    config: MetanodeConfig
    clock: ClusterClock
    secret: Secret
    store: Store
    machine: StateMachine
    host: RaftHost
    proposer: Proposer
    peer_addresses: PeerAddresses
    peer_versions: dict[int, str] = field(default_factory=dict, kw_only=True)
    """By member id, the software version that the member sent on its last Raft stream."""
    peer_disks: dict[int, Sequence[str]] = field(default_factory=dict, kw_only=True)
    """By member id, the disks that the member named on its last Raft stream."""
    jobs: Jobs = field(default_factory=Jobs, kw_only=True)
    peer_jobs: dict[int, Sequence[JobReport]] = field(default_factory=dict, kw_only=True)
    """By member id, the jobs that the member reported at the last comparison of states."""
    silent_peers: set[int] = field(default_factory=set, kw_only=True)
    """The voters that did not answer the last poll by `Survey`, or do not take part in Raft."""
    notifier: WatchNotifier
    appends: AppendNotifier = field(default_factory=AppendNotifier, kw_only=True)
    detector: FailureDetector
    activity: ActivityHistory = field(default_factory=ActivityHistory, kw_only=True)
    cache: CacheStatistics = field(default_factory=CacheStatistics, kw_only=True)
    gateways: GatewayRegistry = field(default_factory=GatewayRegistry, kw_only=True)
    roster: GatewayRoster = field(default_factory=GatewayRoster, kw_only=True)
    vitals: VitalsMeter = field(default_factory=VitalsMeter, kw_only=True)
    health: MemberHealth = field(default_factory=MemberHealth, kw_only=True)
    leadership: Leadership
    reports: NodeReports = field(default_factory=NodeReports, kw_only=True)
    missed_writes: MissedWriteCounts = field(default_factory=MissedWriteCounts, kw_only=True)
    problems: Problems = field(default_factory=Problems, kw_only=True)
    scans: ScanResults = field(default_factory=ScanResults, kw_only=True)
    tickets: TicketIssuer
    node_ca: Callable[[], bytes]
    """Returns the PEM certificates that verify data nodes, or nothing if none are configured."""
    scheduler: OperationScheduler
    refusals: Aggregator

    def leads(self) -> bool:
        return self.host.role_status.leads

    async def confirmed_view(self) -> AbstractContextManager[StateView]:
        """Returns a linearizable view, which holds every change committed before this call."""
        await self.proposer.read_point()
        return self.machine.view()

    def rules(self) -> Rules:
        """Returns the rules of the feature level, as far as this member has applied."""
        with self.machine.view() as view:
            return view.rules()

    def is_encrypted(self) -> bool:
        """Whether this member, or a data node that it hears, encrypts its data at rest."""
        loads = self.detector.loads().values()
        return self.config.encryption is not None or any(load.is_encrypted for load in loads)

    def is_store_nearly_full(self) -> bool:
        """Whether the operator should be warned that the metadata store is filling up."""
        return self._uses_more_than(_STORE_NEARLY_FULL_SHARE)

    def is_store_full(self) -> bool:
        """Whether tenants must not make the metadata store grow any more."""
        return self._uses_more_than(_STORE_FULL_SHARE)

    def is_store_overdrawn(self) -> bool:
        """Whether the store is over 90% full, in which case roles get no new access keys."""
        return self._uses_more_than(_STORE_OVERDRAWN_SHARE)

    def _uses_more_than(self, share: float) -> bool:
        return used_bytes(self.store, self.machine) > share * self.config.raft.state_bytes_max

    def share_bytes(self) -> int:
        """Returns how many bytes of the store a tenant may use if it has no explicit limit."""
        return tenant_share_bytes(self.store, self.machine, self.config)

    def leader_address(self) -> str | None:
        """`host:port` of the leader, if one is known."""
        leader = self.host.role_status.leader
        return None if leader is None else self.peer_addresses.address_of(leader)

    def require_healthy(self) -> None:
        """Raises Unavailable if this member is sick and callers are better served by another."""
        own_id = self.config.member.id
        if own_id in self.health.sick and self.health.healthy and not self.leads():
            raise Unavailable(f"metadata node {own_id} is sick: ask another one")

    def require_leader(self) -> None:
        """Raises NotLeader unless this member leads. It also resets the failure detector for a new
        term, so the caller can use the detector right after an election."""
        if self.leadership.look() is None:
            raise NotLeader(self.leader_address())


def check_store_room(member: MemberContext) -> None:
    """Raises StorageFull if tenants must not make the metadata store grow any more."""
    if member.is_store_full():
        raise StorageFull(STORE_FULL)
