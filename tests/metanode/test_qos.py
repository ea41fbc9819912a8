"""Fair sharing and operation limits of a metadata node, on simulated time."""

import asyncio
from collections import Counter, deque
from types import SimpleNamespace

import pytest

from holdfast_kvstore.errors import Busy
from holdfast_metanode.qos.fair_gate import Entry, FairGate
from holdfast_metanode.qos.read_gate import ReadGate
from holdfast_metanode.qos.scheduler import OperationLimit, OperationScheduler

STOPPED_CLOCK = SimpleNamespace(monotonic_ms=lambda: 0)


def test_operations_are_shared_by_weight_whatever_the_batch_sizes():
    gate, served = FairGate(depth=100), Counter()
    for tenant, weight, cost, calls in ((1, 3, 10, 100), (2, 1, 500, 40)):
        for _ in range(calls):
            gate.add(Entry(tenant, weight, cost, 0))
    running = deque(gate.take_due(0))
    for _ in range(20_000):
        done = running.popleft()
        served[done.tenant] += done.cost
        gate.add(Entry(done.tenant, done.weight, done.cost, 0))
        gate.remove(done)
        running += gate.take_due(0)
    assert served[1] / served[2] == pytest.approx(3, rel=0.02)


def test_a_newcomer_goes_ahead_of_a_flood_and_a_tenant_alone_gets_a_deeper_queue():
    gate = FairGate(depth=10)
    for _ in range(100):
        gate.add(Entry(1, 1, 10, 0))
    running = gate.take_due(0)
    assert len(running) == 8
    gate.add(newcomer := Entry(2, 1, 10, 0))
    for entry in running:
        gate.remove(entry)
    assert gate.take_due(0) == [newcomer]


@pytest.mark.parametrize("batch", [1, 512])
def test_a_limit_counts_the_operations_of_batches(batch):
    limit, served = OperationLimit(300, members=3, now_ms=0), 0
    for now_ms in range(0, 100_000, 5):
        served += batch * (limit.reserve(batch, 0, now_ms) is not None)
    assert served == pytest.approx(100 * 100, abs=batch + 25)


def test_a_call_that_the_limit_would_make_late_is_busy_at_once():
    async def scenario():
        scheduler = OperationScheduler(STOPPED_CLOCK, depth=100)
        await scheduler.take_operations(1, 10, 500, wait_s_max=40)
        with pytest.raises(Busy, match="limit of 10 metadata operations"):
            await scheduler.take_operations(1, 10, 1, wait_s_max=40)
        await scheduler.take_operations(2, 10, 1, wait_s_max=0)
        scheduler.refund(1, 499)
        await scheduler.take_operations(1, 10, 1, wait_s_max=0)

    asyncio.run(scenario())


def test_calls_that_give_up_or_are_cancelled_leave_the_gate_open():
    async def scenario():
        scheduler = OperationScheduler(STOPPED_CLOCK, depth=1)

        async def call(wait_s_max):
            async with scheduler.turn(1, 1, 1, wait_s_max):
                return "served"

        async with scheduler.turn(1, 1, 1, 60):
            cancelled, patient = asyncio.create_task(call(60)), asyncio.create_task(call(60))
            with pytest.raises(Busy, match="overloaded"):
                await call(0.01)
            cancelled.cancel()
            assert not patient.done()
        assert (await patient, await call(0)) == ("served", "served")

    asyncio.run(scenario())


def test_reads_are_charged_for_their_time_so_a_short_one_passes_many_long_ones():
    order = []

    async def read(gate, tenant, spent_s):
        if (turn := gate.enter(tenant)) is not None:
            await turn
        order.append(tenant)
        gate.leave(tenant, 1, spent_s)

    async def stats(gate):
        for _ in range(10):
            await read(gate, "stats", 0.0001)

    async def run():
        gate = ReadGate()
        await asyncio.gather(*(read(gate, "pages", 0.02) for _ in range(64)), stats(gate))

    asyncio.run(run())
    assert Counter(order) == {"pages": 64, "stats": 10}
    assert order[:2] == ["pages", "stats"]
    assert order[:21].count("stats") == 10
