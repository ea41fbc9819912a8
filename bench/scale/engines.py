"""`python -m bench.scale.engines`: what many engine processes cost three real metadata nodes.

The clients are coroutines that make the calls of a real client. Their calls have no deadline,
because one process cannot keep the time for so many.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import random
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from itertools import cycle

import uvloop
from google.protobuf.message import Message

import holdfast
from bench.cpu import cpu_seconds, resident_kib
from bench.scale.crowd import Caller
from holdfast._map_watch import RETRY, SPREAD, WATCH_S_MAX
from holdfast.errors import DeadlineExceeded
from holdfast_kvstore.metadata.client import RETRIED
from holdfast_metanode.server.listener import raise_descriptor_limit
from holdfast_proto import meta_pb2 as meta

_FAILURES = (*RETRIED, OSError, EOFError)
_STEP_S = 120


class _Client:
    def __init__(self, addresses: Sequence[str], headers: dict[str, str]) -> None:
        self._addresses, self._headers = cycle(addresses), headers
        self._address = next(self._addresses)
        self._caller: Caller | None = None
        self._pauses = RETRY.pauses()
        self.epoch = 0

    async def run(self, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        await self._call("Authenticate", meta.AuthenticateRequest())
        epoch = meta.MapReply.FromString(await self._call("GetMap", meta.MapRequest())).epoch
        await self._call("OpenSpace", meta.OpenSpaceRequest(name="kv"))
        while True:
            request = meta.MapRequest(known_epoch=self.epoch or epoch, accepts_deltas=True)
            life_s = WATCH_S_MAX * random.uniform(SPREAD, 1)
            try:
                caller = await self._connected()
                with suppress(DeadlineExceeded):
                    reply = await caller.call("Tenancy/WatchMap", request, self._headers, life_s)
                    self._pauses = RETRY.pauses()
                    while True:
                        self.epoch = meta.MapReply.FromString(reply).epoch
                        reply = await caller.next()
            except _FAILURES:
                await self._turn_to_next_member()

    async def _call(self, name: str, request: Message) -> bytes:
        while True:
            try:
                caller = await self._connected()
                return await caller.call(f"Tenancy/{name}", request, self._headers)
            except _FAILURES:
                await self._turn_to_next_member()

    async def _connected(self) -> Caller:
        self._caller = self._caller or await Caller.connect(self._address)
        return self._caller

    async def _turn_to_next_member(self) -> None:
        if self._caller is not None:
            self._caller.close()
        self._caller, self._address = None, next(self._addresses)
        await asyncio.sleep(next(self._pauses))


async def _measure(
    local: holdfast.LocalCluster, cluster: holdfast.Cluster, count: int, start_s: float
) -> None:
    members = sorted(local.admin.status().members, key=lambda member: not member.leader)
    headers = {"holdfast-tenant": local.tenant, "holdfast-key": local.key}
    clients = [_Client([it.address for it in members], headers) for _ in range(count)]
    node, leader = local.data_nodes[0], local.leader()
    before_kib = resident_kib(leader.pid)

    async def change_map(change: Callable[[], object]) -> None:
        before = max(client.epoch for client in clients)
        await asyncio.to_thread(change)
        for client in clients:
            while client.epoch <= before:  # noqa: ASYNC110
                await asyncio.sleep(0.05)

    async with _step(local, "the clients start"):
        tasks = [
            asyncio.create_task(client.run(start_s * number / count))
            for number, client in enumerate(clients)
        ]
        await change_map(lambda: None)
    async with _step(local, "idle"):
        await asyncio.sleep(WATCH_S_MAX)
    print(f"  {(resident_kib(leader.pid) - before_kib) / count:.1f} KiB for each client")
    async with _step(local, "a space is created"):
        await asyncio.to_thread(cluster.space, "other", block_bytes=4096, create=True)
        await asyncio.sleep(1)
    async with _step(local, "a data node stops"):
        await change_map(node.ask_to_stop)
    async with _step(local, "the leader and a data node are killed"):
        await asyncio.to_thread(leader.kill)
        await change_map(local.data_nodes[1].kill)
    for task in tasks:
        task.cancel()


@asynccontextmanager
async def _step(local: holdfast.LocalCluster, name: str) -> AsyncIterator[None]:
    def logged(text: str) -> int:
        return sum(member.log_path.read_text().count(text) for member in local.members)

    before_s = {member: cpu_seconds(member.pid) for member in local.members}
    began_s, elected, down = time.monotonic(), logged('"role": "leader"'), logged('"state": "down"')
    async with asyncio.timeout(_STEP_S):
        yield
    used_s = [cpu_seconds(it.pid) - used for it, used in before_s.items() if it.running]
    elected, down = logged('"role": "leader"') - elected, logged('"state": "down"') - down
    print(
        f"{name}: {time.monotonic() - began_s:.1f} s, {sum(used_s):.2f} s of CPU time "
        f"({max(used_s):.2f} s on one member), {elected} elections, {down} data nodes marked down"
    )


def main() -> None:
    """Prints the cost of each event."""
    parser = argparse.ArgumentParser(prog="python -m bench.scale.engines", description=__doc__)
    parser.add_argument("--clients", type=int, default=10_000)
    parser.add_argument("--start-s", type=float, default=20, help="over which the clients start")
    options = parser.parse_args()
    raise_descriptor_limit()
    gc.disable()  # Its pauses would count as the members' time.
    with (
        holdfast.local(metadata_nodes=3, data_nodes=3, arena_mib=16) as local,
        local.connect() as cluster,
    ):
        cluster.space("kv", block_bytes=4096, create=True)
        uvloop.run(_measure(local, cluster, options.clients, options.start_s))


if __name__ == "__main__":
    main()
