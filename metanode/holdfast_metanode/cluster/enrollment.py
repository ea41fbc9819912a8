"""Lets a member without a log form a new cluster, join one, or rejoin under its old id.

A member whose log names it as the only voter asks its configured peers before it leads. It may have
started from a disk image that was taken before those peers joined.
"""

from __future__ import annotations

import asyncio
import shutil
import threading
from contextlib import closing
from typing import TYPE_CHECKING

import structlog

from holdfast_kvstore.errors import FailedPrecondition, HoldfastError, Unavailable
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.cluster import member_folder, survey
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.join import JoinClient
from holdfast_metanode.cluster.repair import RepairNeededError, fetch_checkpoint
from holdfast_metanode.commands.machine import StateMachine
from holdfast_metanode.config import MetanodeConfig
from holdfast_metanode.data_key import open_log
from holdfast_metanode.raft.channels import Channels
from holdfast_metanode.raft.guard import has_entries
from holdfast_metanode.raft.start import recover
from holdfast_metanode.state.recovery import recovery_of
from holdfast_metanode.store import LmdbStore
from holdfast_proto import meta_pb2 as meta
from holdfast_proto.members_pb2 import MemberReport
from holdfast_proto.recovery_pb2 import OfferCheckpointRequest

if TYPE_CHECKING:
    from holdfast_native import EncryptionKey

_LOG = structlog.get_logger("raft")
_CHECK = "member_empty"
_PAUSE_S = 0.1
_JOIN_PAUSE_S = 0.3
_QUIET_ROUNDS = 20
"""A waiting member warns only after this many tries, because new members never start together."""
_FETCHES_MAX = 36_000
"""The attempts to fetch a checkpoint, which give the leader an hour to take it."""
_LATER_MEMBERS_MS = 30_000
"""How long the only initial member waits for the peers in `cluster.join` to answer. The wait is
limited because they may not exist yet."""
_BOOTSTRAP = "if the cluster is really new, run `holdfast member bootstrap`"


def configured_peers(config: MetanodeConfig) -> list[str]:
    """Returns the addresses of the other members that the configuration names."""
    initial = [it.address for it in config.cluster.initial_members if it.id != config.member.id]
    return [it for it in (*initial, *config.cluster.join) if it != config.reached_at]


class Enrollment:
    """Enrolls a member that `LogGuard` keeps out of Raft, and reports what it is waiting for."""

    def __init__(
        self,
        member: MemberContext,
        channels: Channels,
        join_client: JoinClient,
        data_key: EncryptionKey | None,
    ) -> None:
        self._member, self._config, self._guard = member, member.config, member.host.guard
        self._channels, self._join_client, self._data_key = channels, join_client, data_key
        self._cancelled = threading.Event()
        self._rounds = 0
        self._look_for_backups()

    def begin_if_alone(self) -> None:
        """Forms a cluster of one at once, so that it has a leader when it first serves."""
        if self._guard.is_empty and not self._addresses() and self._may_bootstrap({}):
            self._member.host.begin()

    async def run(self) -> None:
        """Returns once the member takes part in Raft.

        Raises RepairNeededError when the member has fetched its state and must restart. It also
        raises errors that a retry cannot fix, such as that the member was removed.
        """
        try:
            await self._ask_before_leading()
            while self._guard.is_empty:
                await asyncio.sleep(await self._step())
                self._rounds += 1
        finally:
            self._cancelled.set()
        self._member.problems.clear(_CHECK)

    async def _ask_before_leading(self) -> None:
        member, cluster = self._member, self._config.cluster
        with member.machine.view() as view:
            is_restored = recovery_of(view.reader).awaits_nodes
        later = set(cluster.join if cluster.initial_members and not is_restored else ())
        until_ms = member.clock.monotonic_ms() + _LATER_MEMBERS_MS
        while self._guard.is_asking and member.host.status.configuration.voters == (
            self._config.member.id,
        ):
            reports, failures = await self._ask_all(configured_peers(self._config))
            # Remember the peers' addresses, so that this member can reply if one of them leads.
            for address, report in reports.items():
                if report.history and report.cluster_id == self._guard.record.cluster_id:
                    member.peer_addresses.configure(report.id, address)
            silent = {it for it, error in failures.items() if error.retryable} & later
            if self._guard.is_current and (not silent or member.clock.monotonic_ms() > until_ms):
                break
            await asyncio.sleep(_JOIN_PAUSE_S)
        self._guard.is_asking = False

    def _addresses(self) -> list[str]:
        found = dict.fromkeys([*configured_peers(self._config), *self._guard.record.addresses])
        return [address for address in found if address != self._config.reached_at]

    async def _ask_all(
        self, addresses: list[str]
    ) -> tuple[dict[str, MemberReport], dict[str, HoldfastError]]:
        reports, failures = dict[str, MemberReport](), dict[str, HoldfastError]()

        async def ask(address: str) -> None:
            try:
                reports[address] = await survey.ask(self._member, self._channels, address)
            except HoldfastError as error:
                failures[address] = error

        await asyncio.gather(*map(ask, addresses))
        return reports, failures

    async def _step(self) -> float:
        addresses = self._addresses()
        reports, failures = await self._ask_all(addresses)
        if learned := [it for it in self._addresses() if it not in addresses]:
            reports |= (await self._ask_all(learned))[0]
        for address, report in reports.items():
            if report.id == self._config.member.id and has_entries(report):
                raise FailedPrecondition(
                    f"member {report.id} is running at {address}: give this node a member.id that "
                    "was never used"
                )
        self._look_for_backups()
        if self._may_bootstrap(reports):
            self._member.host.begin()
            return 0
        # A member refuses only if its cluster has removed this one, which proves that it exists.
        refusing = [it for it, error in failures.items() if isinstance(error, FailedPrecondition)]
        if self._config.cluster.initial_members and not (self._guard.has_met_entries or refusing):
            self._wait_for(self._doubt(failures, reports))
            return _PAUSE_S if self._rounds < 10 * _QUIET_ROUNDS else _JOIN_PAUSE_S
        try:
            await self._join([*reports, *refusing] or addresses)
        except HoldfastError as error:
            if not error.retryable:
                raise
            self._wait_for(
                f"it waits for a leader that the other members have elected ({error.message}): "
                "start them; if no majority of them has its disk, see `holdfast member recover`"
            )
        return _JOIN_PAUSE_S

    def _may_bootstrap(self, reports: dict[str, MemberReport]) -> bool:
        is_initial = bool(self._config.cluster.initial_members)
        return is_initial and self._guard.may_bootstrap(reports, self._addresses())

    def _look_for_backups(self) -> None:
        directory = self._config.backup.directory
        self._guard.has_backups = directory is not None and any(directory.glob("holdfast-*.hfb"))

    def _doubt(self, failures: dict[str, HoldfastError], reports: dict[str, MemberReport]) -> str:
        if failures:
            address, error = next(iter(failures.items()))
            return (
                f"it waits for the members at {', '.join(failures)}, which may have the cluster's "
                f"data ({address}: {error.message}): start them, or {_BOOTSTRAP}"
            )
        having = [it.id for it in (self._guard.report(), *reports.values()) if it.has_backups]
        sign = f"member {having[0]} has its backups" if having else "a member knows it"
        return (
            f"no member has a log, but a cluster has existed, because {sign}: mount the disks, "
            f"use `holdfast backup restore`, or {_BOOTSTRAP}"
        )

    def _wait_for(self, what: str) -> None:
        self._guard.waits_for = what
        if self._rounds >= _QUIET_ROUNDS or self._guard.record.cluster_id:
            found = f"member {self._config.member.id} has no log, and does not vote"
            self._member.problems.report(_CHECK, found, what, is_urgent=True)

    async def _join(self, addresses: list[str]) -> None:
        reply = await self._join_client.try_join(addresses)
        for found in reply.members:
            self._member.peer_addresses.configure(found.id, found.address)
        if reply.rejoin_index:
            await self._rejoin(reply)
        self._member.host.begin()
        _LOG.info("joined the metadata cluster", cluster_id=reply.cluster_id.hex())

    async def _rejoin(self, reply: meta.JoinMemberReply) -> None:
        leader = next((it.address for it in reply.members if it.leader), None)
        if leader is None:
            raise Unavailable("the leader has changed")
        self._wait_for(f"it is fetching the state from the leader at {leader}: wait for that")
        request = OfferCheckpointRequest(
            cluster_id=reply.cluster_id, member=self._config.member.id, index_min=reply.rejoin_index
        )
        try:
            await asyncio.to_thread(self._fetch, leader, request)
        except OSError as error:
            raise Unavailable(f"it cannot store the state: {error}") from error
        raise RepairNeededError("it had no log, and has fetched the state from the leader")

    def _fetch(self, leader: str, request: OfferCheckpointRequest) -> None:
        config, data = self._config, self._config.member.data
        scratch = data / member_folder.FETCHING
        # Remove what an earlier attempt left behind, but keep a partial download to resume it.
        for unfinished in (scratch / "raft", *scratch.glob("state/[cl]*-*")):
            shutil.rmtree(unfinished, ignore_errors=True)
        store = LmdbStore(scratch / "state", config.raft.state_bytes_max, data_key=self._data_key)
        with closing(store):
            for attempts_left in reversed(range(_FETCHES_MAX)):
                try:
                    fetch_checkpoint(
                        config, self._channels, store, leader, request, self._cancelled
                    )
                    break
                except Unavailable as error:
                    is_being_taken = error.reason is Reason.NO_CHECKPOINT
                    if not (is_being_taken and attempts_left) or self._cancelled.wait(_PAUSE_S):
                        raise
            with closing(open_log(scratch, self._data_key)) as log:
                recover(log, StateMachine(store), store, ())
        member_folder.note_fetched(data)
