"""Responds to `CountPrompts`, and computes the hit rates of all tenants and of the cluster."""

from __future__ import annotations

from contextlib import suppress

from holdfast_kvstore.cache_counts import REPORTED_SPACES_MAX
from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_kvstore.errors import InvalidArgument, NotFound
from holdfast_kvstore.objects.access import Action
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.state import tables
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.prompts import hit_rate_of, recent_prompts
from holdfast_metanode.state.view import StateView
from holdfast_proto import cache_pb2 as pb
from holdfast_proto import command_pb2 as records

_BLOCKS_MAX = 2**53
_UNCONFIRMED_BLOCKS = 1000
"""The weight that a tenant can have before data nodes have reported any of its lookups."""


async def count_prompts(
    member: MemberContext,
    tenant: records.TenantRecord,
    caller: Caller,
    request: pb.CountPromptsRequest,
) -> pb.CountPromptsReply:
    """Commits the counts of the cache spaces that the caller may read."""
    if len(request.spaces) > REPORTED_SPACES_MAX:
        raise InvalidArgument(f"CountPrompts takes at most {REPORTED_SPACES_MAX} spaces")
    operation = records.CountPrompts(tenant_number=tenant.number)
    with member.machine.view() as view:
        for number, counts in request.spaces.items():
            if not 0 <= counts.hit_blocks <= counts.prompt_blocks <= _BLOCKS_MAX:
                raise InvalidArgument(
                    f"space {number} cannot have {counts.hit_blocks:g} hits among "
                    f"{counts.prompt_blocks:g} blocks"
                )
            with suppress(NotFound):
                record = view.space_of_number(tenant, number)
                spec = SpaceSpec.decode(record.spec)
                is_cache = not (record.hidden or spec.is_durable)
                if is_cache and caller.covers_space(spec.name, Action.READ):
                    # Copy the fields singly, so that unknown ones cannot enlarge the log.
                    kept = operation.spaces[number]
                    kept.prompt_blocks, kept.hit_blocks = counts.prompt_blocks, counts.hit_blocks
    if operation.spaces:
        await member.proposer.propose(records.Command(count_prompts=operation))
    wait_s = member.cache.next_report_s(member.clock.monotonic_ms() / 1000)
    return pb.CountPromptsReply(wait_ms=round(wait_s * 1000))


def hit_rates(member: MemberContext, view: StateView) -> dict[int | None, float]:
    """Returns the hit rate of each tenant with recent prompts by its number, and under None that of
    the cluster. Only the leader has the data for the latter.

    A tenant's weight is its prompts' blocks. Since clients could make those up, the weight is
    limited to a multiple of the lookups that data nodes have seen.
    """
    unix_ms, now_s = member.clock.unix_ms(), member.clock.monotonic_ms() / 1000
    rates: dict[int | None, float] = {}
    weights: dict[int, float] = {}
    for key, _ in list(view.reader.scan(tables.TENANT_PROMPTS)):
        number, counts = int.from_bytes(key[2:]), recent_prompts(view.reader, key, unix_ms)
        if (rate := hit_rate_of(counts)) is not None:
            seen = member.cache.looked_up_blocks(number, now_s)
            rates[number] = rate
            weights[number] = min(counts.prompt_blocks, 2 * seen + _UNCONFIRMED_BLOCKS)
    if total := sum(weights.values()):
        rates[None] = sum(rates[number] * (it / total) for number, it in weights.items())
    return rates
