"""Revokes recalled subtree leases from mounts that do not release them."""

from __future__ import annotations

from itertools import islice
from typing import NamedTuple

from holdfast_kvstore.objects.limits import SUBTREE_LEASE_MS
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.state import tables
from holdfast_proto import command_pb2 as records

_IDLE_S, _BUSY_S = 0.25, 0.1
_QUIET_MS = 500
"""After a mount releases a recalled subtree lease, no new one is granted there for this long. This
gives the client that caused the recall time to proceed."""
_EXTENDED_MS_MAX = 600_000
"""The longest time that a mount can extend a recall, which is its largest `--timeout`."""
_EXPIRED_AT_ONCE = 512


class _Seen(NamedTuple):
    value: bytes
    since_ms: int
    """When the row was first seen with this value."""
    first_ms: int


class RecallTimer:
    """Times out recalls on the leader's clock, counting from when the leader first saw each one.

    That is safe: a mount counts its lease from the start of its last renewal, which was before the
    recall was committed. So the lease expires at the mount first. A new leader restarts the
    timeouts, because a mount could not commit its changes during the election.
    """

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._seen: dict[bytes, _Seen] = {}

    async def run(self) -> None:
        await self._member.jobs.repeat("expire_recalls", self._step, _IDLE_S, retry_s=_BUSY_S)

    async def _step(self) -> float:
        member, before = self._member, self._seen
        with member.machine.view() as view:
            rows = list(view.reader.scan(tables.RECALLS)) if member.leads() else []
        now_ms, self._seen, expired = member.clock.monotonic_ms(), {}, []
        for key, value in rows:
            seen = before.get(key) or _Seen(value, now_ms, now_ms)
            if seen.value != value:
                seen = _Seen(value, now_ms, seen.first_ms)
            self._seen[key] = seen
            if now_ms - seen.since_ms > (SUBTREE_LEASE_MS if value else _QUIET_MS):
                expired.append(records.ExpiredRecall(key=key, value=value))
            elif now_ms - seen.first_ms > _EXTENDED_MS_MAX:
                expired.append(records.ExpiredRecall(key=key))
        if expired:
            command = records.LeaseCommand(expired=islice(expired, _EXPIRED_AT_ONCE))
            await member.proposer.propose(records.Command(change_leases=command))
        return _BUSY_S if rows else _IDLE_S
