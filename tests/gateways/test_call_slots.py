"""No tenant can take all of a gateway's slots."""

import asyncio

import pytest

from holdfast.errors import Busy
from holdfast_gateways.runtime.call_slots import CallSlots, QueuedCallSlots


def flood(slots, tenant):
    return sum(slots.try_take(tenant) for _ in range(1000))


def test_floods_leave_a_slot_for_a_newcomer():
    slots = CallSlots(128)
    assert [flood(slots, tenant) for tenant in "abcd"] == [96, 24, 6, 1]
    with slots.hold("newcomer"), pytest.raises(Busy, match="limit of 128"), slots.hold("late"):
        pass
    assert slots.try_take("late")


def test_a_freed_slot_goes_to_the_waiting_tenant_with_the_fewest():
    async def scenario():
        slots = QueuedCallSlots(3, wait_s=600)
        for tenant in "aab":
            await slots.take(tenant)
        greedy, cancelled, modest = (asyncio.create_task(slots.take(it)) for it in "acd")
        await asyncio.wait([greedy], timeout=0.01)
        cancelled.cancel()
        await asyncio.wait([cancelled])
        slots.give_back("a")
        await modest
        assert not greedy.done()
        slots.give_back("a")
        await greedy

    asyncio.run(scenario())


def test_a_call_that_waits_too_long_is_busy_and_takes_no_slot():
    async def scenario():
        slots = QueuedCallSlots(1, wait_s=0.01)
        await slots.take("a")
        with pytest.raises(Busy):
            await slots.take("b")
        slots.give_back("a")
        await slots.take("c")

    asyncio.run(scenario())
