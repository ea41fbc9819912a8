"""Notes when access keys are used, and sends these times to the leader in batches."""

from __future__ import annotations

from itertools import islice
from typing import Any

from holdfast_kvstore.errors import NotLeader
from holdfast_kvstore.runtime.lru import LruCache
from holdfast_metanode.audit.call import AuditCall
from holdfast_metanode.audit.rules import not_audited
from holdfast_metanode.clock import Clock
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.raft.channels import Channels
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto.namespace_pb2_grpc import MemberKeysServicer

_NOTE = "/holdfast.v1.MemberKeys/NoteKeyUses"
_RESOLUTION_MS = 60_000
"""A member notes each key at most once in this time."""
_INTERVAL_S = 1.0
_CALL_DEADLINE_S = 5.0
_BATCH_MAX = 2000
_KEYS_MAX = 100_000


class KeyUses:
    """Collects the last use of each access key at this member. It is used on one event loop."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._noted_ms: LruCache[str, int] = LruCache(_KEYS_MAX)
        self._waiting: dict[str, int] = {}

    def note(self, call: AuditCall, method: str, body: bytes) -> None:
        if not call.actor.startswith("key:"):
            return
        key_id, now_ms = call.key, self._clock.monotonic_ms()
        noted_ms = self._noted_ms.peek(key_id)
        if noted_ms is not None and now_ms - noted_ms < _RESOLUTION_MS:
            return
        if call.is_from_gateway and _renews(method, body):
            return
        if key_id in self._waiting or len(self._waiting) < _KEYS_MAX:
            self._waiting[key_id] = self._clock.unix_ms()
            self._noted_ms.put(key_id, now_ms)

    async def run(self, member: MemberContext, channels: Channels) -> None:
        await member.jobs.repeat(
            "store_key_uses", lambda: self._step(member, channels), _INTERVAL_S
        )

    async def _step(self, member: MemberContext, channels: Channels) -> None:
        batch = dict(islice(self._waiting.items(), _BATCH_MAX))
        if batch:
            await _store(member, channels, ns.KeyUses(used_at_ms=batch))
            for key_id, at_ms in batch.items():
                if self._waiting[key_id] == at_ms:
                    del self._waiting[key_id]


def _renews(method: str, body: bytes) -> bool:
    """Returns whether gateways make this call just to refresh their caches. Such a call does not
    show that a client has used the key."""
    if method.endswith("Tenancy/OpenSpace"):
        return bool(meta.OpenSpaceRequest.FromString(body).number)
    return method.endswith(("Tenancy/Authenticate", "Tenancy/GetMap"))


async def _store(member: MemberContext, channels: Channels, uses: ns.KeyUses) -> None:
    if member.host.role_status.leads:
        await member.proposer.propose(records.Command(note_key_uses=uses))
        return
    if (address := member.leader_address()) is None:
        raise NotLeader(None)
    await channels.call(address, _NOTE, uses, ns.KeyUses, _CALL_DEADLINE_S)


class MemberKeysService(MemberKeysServicer):
    """The leader stores the uses that followers have noted."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member

    @not_audited
    async def NoteKeyUses(self, request: ns.KeyUses, context: Any) -> ns.KeyUses:
        self._member.require_leader()
        await self._member.proposer.propose(records.Command(note_key_uses=request))
        return ns.KeyUses()
