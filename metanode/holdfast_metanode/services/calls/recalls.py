"""Makes a read wait for the changes that mounts have deferred under a subtree lease."""

from __future__ import annotations

from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.services.calls.callers import tenant_number
from holdfast_metanode.state.namespace.subtree_leases import (
    SubtreeLeaseName,
    recall_key,
    wakeup_key,
)
from holdfast_proto import command_pb2 as records

Blockers = set[tuple[int, SubtreeLeaseName]]
"""The subtree leases that block a read, each with the id of its volume."""
_WAIT_MS = 1_000
"""The longest wait. It is below a client's timeout, and the client resends what stays blocked."""


async def recall_and_wait(member: MemberContext, blockers: Blockers) -> None:
    """Recalls subtree leases, and waits a while for their release. Raises NotLeader."""
    keys = {recall_key(volume, name): wakeup_key(volume, name.id) for volume, name in blockers}
    if missing := sorted(key for key in keys if not member.machine.current().reader.get(key)):
        member.require_leader()
        recall = records.LeaseCommand(recalled=missing)
        await member.proposer.propose(records.Command(change_leases=recall))
    end_ms = member.clock.monotonic_ms() + _WAIT_MS
    for key, wakeup in keys.items():
        left_ms = end_ms - member.clock.monotonic_ms()
        if left_ms > 0 and member.machine.current().reader.get(key):
            await member.appends.appended(tenant_number(), {wakeup}, left_ms / 1000)
