"""How a tenant's call reads the state: linearizably, and within the tenant's share of the loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from time import monotonic
from typing import TypeVar

from holdfast_kvstore.qos import WEIGHT_DEFAULT
from holdfast_metanode.audit.call import CALL
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.qos.read_gate import overloaded
from holdfast_metanode.services.calls.callers import authenticate
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.view import StateView

_Result = TypeVar("_Result")


async def read(
    member: MemberContext,
    function: Callable[[StateView, Caller], _Result],
    *,
    has_read_point: bool = False,
) -> _Result:
    """Runs `function` on a view that has everything acknowledged before the call.

    `has_read_point` skips the wait for that. Raises Busy, or an error of `authenticate`.
    """
    if not has_read_point:
        await member.proposer.read_point()
    gate, tenant = member.scheduler.reads, CALL.get().tenant
    number, weight = (tenant.number, tenant.qos.weight) if tenant else (0, 0)
    if (turn := gate.enter(number)) is not None:
        wait_s_max = member.config.raft.command_deadline_ms / 1000
        timer = asyncio.get_running_loop().call_later(wait_s_max, _give_up, turn)
        try:
            await turn
        except asyncio.CancelledError:
            if not turn.cancelled() and turn.exception() is None:
                # The call was cancelled after its turn began.
                gate.leave(number, WEIGHT_DEFAULT, 0.0)
            raise
        finally:
            timer.cancel()
    began_s = monotonic()
    try:
        return function(member.machine.current(), authenticate(member)[1])
    finally:
        gate.leave(number, weight or WEIGHT_DEFAULT, monotonic() - began_s)


def _give_up(turn: asyncio.Future[None]) -> None:
    if not turn.done():
        turn.set_exception(overloaded())
