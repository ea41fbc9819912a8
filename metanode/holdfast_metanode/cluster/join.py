"""Registers this member and its address with the leader."""

from __future__ import annotations

from collections.abc import Sequence

from holdfast_kvstore.errors import HoldfastError, NotLeader
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.raft.channels import Channels
from holdfast_metanode.upgrade.rules import LEVEL_MAX
from holdfast_proto import meta_pb2 as meta

_JOIN = "/holdfast.v1.Raft/JoinMember"
_CALL_DEADLINE_S = 5.0
_REGISTER_INTERVAL_S = 1.0


class JoinClient:
    """Registers this member's address with the leader, and asks to be added if it is new."""

    def __init__(self, channels: Channels, member_id: int, address: str) -> None:
        self._channels = channels
        self._request = meta.MemberRequest(id=member_id, address=address, level_max=LEVEL_MAX)

    async def try_join(self, addresses: Sequence[str]) -> meta.JoinMemberReply:
        """Asks each address once to add this member, following redirects. Raises the last error."""
        failure: HoldfastError = NotLeader(None)
        for address in addresses:
            target: str | None = address
            for _ in range(3):  # Follow at most two redirects to the leader.
                if target is None:
                    break
                try:
                    return await self._channels.call(
                        target, _JOIN, self._request, meta.JoinMemberReply, _CALL_DEADLINE_S
                    )
                except NotLeader as error:
                    failure, target = error, error.leader_address
                except HoldfastError as error:
                    failure, target = error, None
        raise failure


class Registrar:
    """Keeps the registered address and feature level of a follower up to date."""

    def __init__(self, join_client: JoinClient, member: MemberContext, address: str) -> None:
        self._join_client = join_client
        self._member = member
        self._wanted = meta.MemberRequest(
            id=member.config.member.id, address=address, level_max=LEVEL_MAX
        )

    async def run(self) -> None:
        await self._member.jobs.repeat(
            "register", self._register, _REGISTER_INTERVAL_S, when=self._follows, at_once=True
        )

    def _follows(self) -> bool:
        with self._member.machine.view() as view:
            return view.bootstrapped() and not self._member.host.role_status.leads

    async def _register(self) -> None:
        with self._member.machine.view() as view:
            found = [known for known in view.members() if known.id == self._wanted.id]
        wanted = self._wanted.address, self._wanted.level_max
        if found and (found[0].address, found[0].level_max) == wanted:
            return
        leader = self._member.leader_address()
        # If this member's address has changed, the leader still sends to the old one. This member
        # then knows no leader, so it asks the other members.
        asked = (
            [leader] if leader else self._member.peer_addresses.addresses_of_others(self._wanted.id)
        )
        if not found or not asked:
            # This member has no record because it lags or was removed, or it knows no peer to ask.
            return
        await self._join_client.try_join(asked)
