"""The limit on the memory of all tenants' workers together."""

import asyncio
import os
import select
import threading

import pytest

from holdfast.errors import OutcomeUnknown
from holdfast_gateways.runtime.config import GatewayConfig, Listener, Upstream
from holdfast_gateways.runtime.tenant_workers import Caller, TenantWorkers

_kept = []


def keep(client, facts, body):
    """Takes memory for good, and returns the process id."""
    _kept.append(b"x" * (facts["mib"] << 20))
    if facts["stays"]:
        threading.Event().wait(120)
    return {"pid": os.getpid()}, b""


@pytest.mark.full
def test_idle_workers_go_first_and_then_the_largest(served):
    upstream = Upstream(served.address, metadata_s=60)
    config = GatewayConfig(upstream, Listener("127.0.0.1:0"))
    workers = TenantWorkers(keep, upstream, config, 400 << 20)

    async def call(tenant, mib=0, stays=False):
        caller = Caller(tenant, served.key, "127.0.0.1")
        async with workers.call(caller, {"mib": mib, "stays": stays}, b"") as (facts, _):
            return facts["pid"]

    async def scenario():
        workers.pool.start()
        idle = await call("idle")
        sizes = {"small": 110, "medium": 130, "large": 175}
        pids = {tenant: await call(tenant) for tenant in sizes}
        busy = {it: asyncio.create_task(call(it, stays=True)) for it in sizes}
        for tenant in ("large", "medium", "small"):
            with workers.pool.lease(tenant) as worker:
                held_mib = worker.memory_bytes() >> 20
            await call(tenant, sizes[tenant] - held_mib)
        with pytest.raises(OutcomeUnknown, match="all tenants together"):
            await busy["large"]
        assert [await call(it) == pids[it] for it in sizes] == [True, True, False]
        assert await call("idle") != idle

    try:
        asyncio.run(scenario())
    finally:
        workers.pool.stop()


def test_a_worker_that_responds_before_the_gateway_runs_again_has_not_crashed(served):
    upstream = Upstream(served.address, metadata_s=60)
    workers = TenantWorkers(
        keep, upstream, GatewayConfig(upstream, Listener("127.0.0.1:0")), 1 << 30
    )

    class LateLoop(asyncio.SelectorEventLoop):
        async def sock_sendall(self, channel, data):
            await super().sock_sendall(channel, data)
            closed = select.poll()
            closed.register(channel, select.POLLRDHUP)
            assert closed.poll(120_000)

    async def call():
        workers.pool.start()
        caller = Caller("tenant", served.key, "127.0.0.1")
        async with workers.call(caller, {"mib": 0, "stays": False}, b"") as (facts, _):
            return facts["pid"]

    try:
        with asyncio.Runner(loop_factory=LateLoop) as runner:
            assert runner.run(call()) == runner.run(call())
    finally:
        workers.pool.stop()
