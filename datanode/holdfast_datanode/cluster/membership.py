"""Joins the cluster, sends heartbeats and watches the cluster map."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Generator
from contextlib import closing
from dataclasses import dataclass
from typing import Any

import structlog

from holdfast_datanode.cluster.cache_updates import CacheUpdates
from holdfast_datanode.cluster.knowledge import WitnessFile, load_knowledge
from holdfast_datanode.cluster.load import USAGE_ROWS_PER_HEARTBEAT, space_loads, tenant_loads
from holdfast_datanode.cluster.membership_client import MembershipClient
from holdfast_datanode.cluster.missed_writes import MissedWrites
from holdfast_datanode.cluster.standing import Standing
from holdfast_datanode.cluster.traffic import Denial, Denials, TrafficMeter
from holdfast_datanode.cluster.view import View
from holdfast_datanode.identity import DataDirectory, Identity
from holdfast_kvstore.errors import (
    FailedPrecondition,
    HoldfastError,
    Internal,
    NotFound,
    Unavailable,
    WrongCluster,
)
from holdfast_kvstore.policies import TIMES
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.backoff import Backoff
from holdfast_kvstore.security.tickets import TICKET_VERSION_MAX
from holdfast_kvstore.version import VERSION
from holdfast_proto import meta_pb2
from holdfast_proto.recovery_pb2 import NodeKnowledge

_log = structlog.get_logger(__name__)
_WATCH_MS = 60_000
"""The watch stream is reopened after this time, in case it has died silently."""
_PROMPT_NODES_MAX = 64
"""The most nodes for which a new map triggers extra heartbeats. More would overload the leader."""
_BEHIND_S_MAX = 1.0
"""The watch is reopened if it brings nothing for this long, although a newer view exists."""
_SILENT_INTERVALS = 2
"""After this many missed heartbeats, clients may have written data without this node."""
_BACKOFF = Backoff(0.05, 1.0, jitter=0.5)
_REPORT_AGAIN_S = 0.25
_FATAL = (WrongCluster, NotFound)
"""The errors that stop the node: a different cluster answers, or an operator removed this node."""
_LOAD_FIELDS = tuple(
    field.name for field in meta_pb2.NodeLoad.DESCRIPTOR.fields if field.message_type is None
)

OnHeard = Callable[[float, float, int, int], None]
"""Receives the arguments of `Trust.renew`."""


@dataclass(frozen=True, slots=True)
class Description:
    """The facts about this node that it sends when it joins the cluster."""

    incarnation: int
    """A random number from 1 to 2**64 - 1, which changes when the node starts empty."""
    tcp_address: str
    unix_path: str
    boot_id: str
    host: str
    rack: str
    weight: int
    capacity_bytes: int
    takes_durable: Callable[[], bool] = lambda: False


def _foreign_flash(own: Identity, found: Identity) -> FailedPrecondition:
    if own.cluster_id != found.cluster_id:
        return FailedPrecondition(
            f"the flash store belongs to cluster {found.cluster_id.hex()}, and this node to "
            f"cluster {own.cluster_id.hex()}: attach the right drive; the store was not changed"
        )
    return FailedPrecondition(
        f"the flash store belongs to node {found.node} of this cluster, and data_directory to node "
        f"{own.node}: return the drive to its node, or move data_directory aside to let this host "
        f"run as node {found.node}; the store was not changed"
    )


def _removed_flash(found: Identity) -> NotFound:
    return NotFound(
        f"the flash store belongs to node {found.node}, which was removed from the cluster. It may "
        "have the last copies of some data, so keep it until `holdfast scan` finds nothing lost. "
        "With another flash.path, this host joins as a new node",
        node=str(found.node),
    )


class Membership:
    """Joins the cluster, and then runs the heartbeats and the map watch in two threads.

    `on_fatal` is called once with the reason if the cluster rejects this node. `on_flash` is the
    identity stored on the node's flash, which is used if the data directory has none. Raises
    FailedPrecondition if the flash and the directory have different identities.
    """

    def __init__(
        self,
        metadata: MembershipClient,
        directory: DataDirectory,
        deadline_ms: int,
        on_fatal: Callable[[HoldfastError], None],
        on_flash: Identity | None = None,
    ) -> None:
        self._metadata = metadata
        self._directory = directory
        self._deadline_ms = deadline_ms
        self._on_fatal = on_fatal
        self._stored, self._on_flash = directory.load_identity(), on_flash
        if self._stored and on_flash and self._stored != on_flash:
            raise _foreign_flash(self._stored, on_flash)
        self.identity = self._stored or on_flash
        """The ids of this node and its cluster, or None before its first join."""
        self.witness = WitnessFile(directory.witness_file)
        self.missed = MissedWrites()
        self.standing = Standing()
        self._description: Description | None = None
        self._interval_s = TIMES.heartbeat_interval_ms / 1000
        self._stopping = threading.Event()
        self._beat = threading.Event()
        """Set when the next heartbeat is due at once."""
        self._threads: list[threading.Thread] = []
        self._watched_member = ""
        self._end_watch: Callable[[], None] = lambda: None
        self._behind_since_s: float | None = None
        self._behind_at_version = 0
        self.heartbeats_failed = 0
        """The number of heartbeats since the start that no metadata node accepted."""
        self._traffic = TrafficMeter()
        self._cache = CacheUpdates(time.monotonic())
        self._epoch_told = 0
        self._usage_skips = 0
        """The number of upcoming heartbeats that may omit the usage of tenants and spaces."""
        self._accepts_deltas = True
        self.joined = meta_pb2.JoinReply()
        self._on_heard: OnHeard = lambda *_: None
        self._denials = Denials(list)

    def join(
        self, description: Description, deadline_ms: int, cancelled: threading.Event | None = None
    ) -> Identity:
        """Joins under the stored id, or gets and stores a new id if the node is new or removed.

        Raises WrongCluster or the cluster's refusal. Raises Unavailable after the deadline, or once
        `cancelled` is set.
        """
        ended = cancelled or self._stopping
        ends_at_s = time.monotonic() + deadline_ms / 1000
        while True:
            try:
                return self._join_once(description, deadline_ms, ended)
            except HoldfastError as error:
                if not self._report_if_restored(error, None):
                    raise
                if ended.wait(_REPORT_AGAIN_S) or time.monotonic() >= ends_at_s:
                    raise Unavailable(error.message) from None

    def _report_if_restored(self, error: HoldfastError, known: NodeKnowledge | None) -> bool:
        """If `error` says the cluster was restored, reports this node's map and returns True."""
        if error.reason is not Reason.RESTORED:
            return False
        if self.identity is not None:
            report = NodeKnowledge(node=self.identity.node, cluster_id=self.identity.cluster_id)
            report.MergeFrom(known or load_knowledge(self._directory.knowledge_file))
            report.ClearField("spaces")
            try:
                self._metadata.report_knowledge(report, self._deadline_ms)
            except WrongCluster:
                raise
            except HoldfastError as failure:
                _log.warning("failed to report to the restored cluster", error=failure.message)
        return True

    def _join_once(
        self, description: Description, deadline_ms: int, ended: threading.Event
    ) -> Identity:
        try:
            return self._join_as_known(description, deadline_ms, ended)
        except NotFound:
            if self.identity is None:
                raise
            if self._on_flash is not None:
                raise _removed_flash(self._on_flash) from None
            self._set_identity_aside(self.identity)
        self.identity = None
        return self._join_as_known(description, deadline_ms, ended)

    def _set_identity_aside(self, removed: Identity) -> None:
        """Moves a removed node's identity file aside, because its id is never valid again."""
        kept, self._stored = self._directory.set_identity_aside(removed), None
        _log.warning("this node was removed from the cluster", node=removed.node, kept_as=str(kept))

    def _join_as_known(
        self, description: Description, deadline_ms: int, cancelled: threading.Event
    ) -> Identity:
        known = self.identity
        reply = self._metadata.join(
            meta_pb2.JoinRequest(
                id=known.node if known is not None else 0,
                cluster_id=known.cluster_id if known is not None else b"",
                incarnation=description.incarnation,
                tcp_address=description.tcp_address,
                unix_path=description.unix_path,
                boot_id=description.boot_id,
                host=description.host,
                rack=description.rack,
                weight=description.weight,
                capacity_bytes=description.capacity_bytes,
                takes_durable=description.takes_durable(),
                witness=self.witness.current,
                is_id_from_flash=known is not None and self._stored is None,
            ),
            deadline_ms,
            cancelled,
        )
        joined = Identity(reply.id, reply.cluster_id)
        if known is not None and known.cluster_id != joined.cluster_id:
            raise WrongCluster(known.cluster_id.hex(), joined.cluster_id.hex())
        if joined != self._stored:
            self._directory.store_identity(joined)
            self.identity = self._stored = joined
        self._description = description
        self.joined = reply
        self._metadata.members.learn(reply.member_addresses)
        if reply.heartbeat_interval_ms:
            self._interval_s = reply.heartbeat_interval_ms / 1000
        _log.info("joined", node=joined.node, incarnation=description.incarnation)
        return joined

    def start(
        self,
        view: View,
        stats: Callable[[], dict[str, Any]],
        before_return: Callable[[], None] = lambda: None,
        *,
        restored: bool = False,
        on_heard: OnHeard = lambda *_: None,
        take_denials: Callable[[], list[Denial]] = list,
    ) -> None:
        """Starts the heartbeats and the watch. The node must have joined.

        `before_return` lets the node catch up before it is marked up again. It runs before the
        first heartbeat after missed ones. It also runs before the very first one if `restored` is
        set, which means that the node started with old blocks. If it raises HoldfastError, that
        heartbeat is skipped. `on_heard` is called for each accepted heartbeat.
        """
        assert self._description is not None, "join first"
        self._on_heard = on_heard
        self._denials = Denials(take_denials)
        view.on_change(lambda: self._tell_epoch(view))
        for name, body in (
            ("heartbeat", lambda: self._send_heartbeats(view, stats, before_return, restored)),
            ("watch", lambda: self._follow(view)),
        ):
            thread = threading.Thread(target=self._guarded, args=(body,), name=name, daemon=True)
            self._threads.append(thread)
            thread.start()

    def stop(self, timeout_s: float) -> None:
        self._stopping.set()
        self._beat.set()
        self._end_watch()
        for thread in self._threads:
            thread.join(timeout_s)

    def leave(self, deadline_ms: int) -> None:
        """Notifies the cluster that this node stops, so that nobody waits for it. Best effort."""
        if self.identity is None or self._description is None:
            return
        try:
            self._metadata.leave(meta_pb2.LeaveRequest(**self._sender()), deadline_ms)
        except HoldfastError as error:
            _log.warning("failed to notify the metadata cluster of shutdown", error=error.message)

    def peer_ticket(self) -> meta_pb2.Ticket:
        """Fetches a ticket for reading from other data nodes. Raises HoldfastError."""
        request = meta_pb2.PeerTicketRequest(**self._sender())
        return self._metadata.peer_ticket(request, self._deadline_ms)

    def report_moves(self, epoch: int, groups: list[int]) -> None:
        """Reports that this node has backfilled the groups. Raises HoldfastError."""
        request = meta_pb2.MovesDoneRequest(**self._sender(), epoch=epoch, groups=groups)
        self._metadata.moves_done(request, self._deadline_ms)

    def _sender(self) -> dict[str, Any]:
        assert self.identity is not None and self._description is not None
        return {"id": self.identity.node, "incarnation": self._description.incarnation}

    def _guarded(self, body: Callable[[], None]) -> None:
        """Runs a thread's body. If it raises, stops the node, which would still look healthy."""
        try:
            body()
        except BaseException as error:  # A native panic is not an Exception.
            _log.exception("thread died", thread=threading.current_thread().name)
            self._on_fatal(Internal(f"{threading.current_thread().name} died: {error!r}"))

    # ------------------------------------------------------------------- heartbeats

    def _send_heartbeats(
        self,
        view: View,
        stats: Callable[[], dict[str, Any]],
        before_return: Callable[[], None],
        restored: bool,
    ) -> None:
        due_s = time.monotonic()
        heard_s = -math.inf if restored else due_s
        while True:
            self._beat.clear()
            if self._stopping.is_set():
                return
            try:
                was_silent = time.monotonic() - heard_s > _SILENT_INTERVALS * self._interval_s
                if self.standing.is_returning(was_silent=was_silent):
                    before_return()
                    self.standing.has_missed_writes = False
                self._send_heartbeat(view, stats())
                heard_s = time.monotonic()
            except HoldfastError as error:
                self.heartbeats_failed += 1
                if isinstance(error, _FATAL):
                    self._on_fatal(error)
                    return
                self._report_if_restored(error, view.knowledge)
                _log.warning("heartbeat failed", error=error.message)
            # After a pause of the process, skip the missed heartbeats instead of sending a burst.
            due_s = max(due_s + self._interval_s, time.monotonic())
            if self._beat.wait(max(0.0, due_s - time.monotonic())):
                due_s = time.monotonic()

    def _tell_epoch(self, view: View) -> None:
        """Triggers a heartbeat if the epoch has changed. That speeds up the start of a cluster,
        which waits until every node has reported the newest epoch."""
        is_small = view.map is None or len(view.map.nodes) <= _PROMPT_NODES_MAX
        if view.epoch != self._epoch_told and is_small:
            self._beat.set()

    def _send_heartbeat(self, view: View, stats: dict[str, Any]) -> None:
        assert self.identity is not None and self._description is not None
        self._epoch_told = view.epoch
        load: dict[str, Any] = {name: int(stats.get(name, 0)) for name in _LOAD_FIELDS}
        load["epoch"] = self._epoch_told
        load["ticket_version"] = TICKET_VERSION_MAX
        load["version"], load["jobs"] = VERSION, stats.get("jobs", ())
        omits_usage = self._usage_skips > 0
        if omits_usage:
            self._usage_skips -= 1
        else:
            load["tenants"], load["spaces"] = tenant_loads(stats), space_loads(stats)
            rows = len(load["tenants"]) + len(load["spaces"])
            self._usage_skips = rows // USAGE_ROWS_PER_HEARTBEAT
        view.shares.forget_deleted(stats.get("tenant_traffic", ()))
        sent_s = time.monotonic()
        load["traffic"], load["tenant_traffic"] = self._traffic.measure(stats, sent_s)
        if vitals := stats.get("vitals"):
            vitals.client_share = self._traffic.client_share()
        reply = self._metadata.heartbeat(
            meta_pb2.HeartbeatRequest(
                **self._sender(),
                epoch=self._epoch_told,
                load=meta_pb2.NodeLoad(**load),
                takes_durable=self._description.takes_durable(),
                refusals=self._denials.report(stats),
                demands=view.shares.report(),
                omits_usage=omits_usage,
                witness=self.witness.current,
                missed_writes=self.missed.of_others(),
                repaired=self.missed.repaired,
                vitals=vitals,
                is_excluded=self.standing.has_missed_writes,
                cache=self._cache.next(stats, len(view.map.nodes) if view.map else 1, sent_s),
            ),
            self._deadline_ms,
        )
        self._denials.delivered()
        self._cache.delivered(reply.cache_term, sent_s)
        self.missed.note_reply(reply)
        self.standing.note_reply(reply, time.monotonic() - sent_s)
        if reply.witness.cluster_id == self.identity.cluster_id:
            self.witness.current = reply.witness
        if not reply.has_usage:
            self._usage_skips = 0
        if reply.unknown:
            _log.warning("this node's registration is missing or outdated; joining again")
            self._join_again(self.identity, self._description)
            self._beat.set()  # The node counts as down until its next heartbeat.
        elif not reply.is_excluded:
            self._on_heard(sent_s, reply.lease_ms / 1000, reply.epoch, reply.up_since_epoch)
            view.shares.apply_totals(reply.demands)
        self._check_watch(view, reply)

    def _join_again(self, known: Identity, description: Description) -> None:
        """Rejoins under the same id. Raises NotFound if the node was removed meanwhile."""
        try:
            self._join_as_known(description, self._deadline_ms, self._stopping)
        except NotFound:
            self._set_identity_aside(known)
            raise NotFound(
                f"node {known.node} was removed from the cluster: if it is restarted without its "
                "flash store, it joins as a new, empty node",
                node=str(known.node),
            ) from None

    def _check_watch(self, view: View, reply: meta_pb2.HeartbeatReply) -> None:
        """Restarts a watch that lags, because its metadata node may be cut off or stopped."""
        now_s = time.monotonic()
        if view.epoch >= reply.epoch and view.version >= reply.view_version:
            self._behind_since_s = None
        elif self._behind_since_s is None or view.version != self._behind_at_version:
            self._behind_since_s, self._behind_at_version = now_s, view.version
        elif now_s - self._behind_since_s >= _BEHIND_S_MAX:
            _log.warning(
                "the cluster map watch is lagging; switching to another member",
                member=self._watched_member,
                epoch=view.epoch,
            )
            self._behind_since_s = None
            self._end_watch()

    # ------------------------------------------------------------------- watch

    def _follow(self, view: View) -> None:
        pauses = _BACKOFF.pauses()
        while not self._stopping.is_set():
            try:
                with closing(self._watch(view)) as stream:
                    for news in stream:
                        # If `apply` raises, this stays False, so the next watch gets no deltas.
                        self._accepts_deltas = False
                        view.apply(news)
                        self._accepts_deltas = True
                        pauses = _BACKOFF.pauses()
            except HoldfastError as error:
                _log.warning(
                    "the cluster map watch failed; reconnecting",
                    member=self._watched_member,
                    error=error.message,
                )
                self._stopping.wait(next(pauses))

    def _watch(self, view: View) -> Generator[meta_pb2.NodeView, None, None]:
        assert self.identity is not None
        request = meta_pb2.WatchNodeRequest(
            id=self.identity.node, known_version=view.version, accepts_deltas=self._accepts_deltas
        )
        return self._metadata.watch(request, _WATCH_MS, self._note_watch)

    def _note_watch(self, member: str, end: Callable[[], None]) -> None:
        self._watched_member, self._end_watch = member, end
        if self._stopping.is_set():
            end()
