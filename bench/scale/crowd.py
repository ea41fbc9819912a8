"""Puts a real metadata node under many data nodes, and under many idle clients.

The callers are coroutines that speak the framed protocol, so that one process can be them all.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import tempfile
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import ExitStack
from pathlib import Path

import tomli_w
import uvloop
from google.protobuf.message import Message

import holdfast
from bench.cpu import cpu_seconds, resident_kib
from holdfast._meta.admin import AdminClient
from holdfast.local_cluster.directory import write_private
from holdfast.local_cluster.layout import free_ports
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.metadata import frames
from holdfast_kvstore.security.secret import (
    CLOCK_HEADER,
    NONCE_BYTES,
    SIGNATURE_HEADER,
    Secret,
    load_secret,
    sign,
)
from holdfast_kvstore.settings.addresses import split_address
from holdfast_metanode.server.listener import raise_descriptor_limit
from holdfast_proto import meta_pb2 as meta
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto.members_pb2 import Witness

_SAMPLE_S = 20
_TIMEOUT_S = 900


class Caller:
    """One connection of the framed protocol."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._parser = frames.FrameParser()

    @classmethod
    async def connect(cls, address: str) -> Caller:
        reader, writer = await asyncio.open_connection(*split_address(address))
        writer.write(frames.PLAIN_PREFACE)
        try:
            await reader.readexactly(frames.PREFACE_BYTES)
        except BaseException:
            writer.close()
            raise
        return cls(reader, writer)

    def close(self) -> None:
        self._writer.close()

    async def call(
        self,
        method: str,
        request: Message,
        headers: Mapping[str, str],
        timeout_s: float = _TIMEOUT_S,
    ) -> bytes:
        """Returns the response, or the first one of a stream."""
        call = frames.call_frame(f"/holdfast.v1.{method}", request.SerializeToString(), timeout_s)
        self._writer.write(frames.headers_frame(headers) + call)
        return await self.next()

    async def next(self) -> bytes:
        while (taken := self._parser.take()) is None:
            if not (data := await self._reader.read(1 << 20)):
                raise ConnectionError("the metadata node has closed a connection")
            self._parser.feed(data)
        if taken[0] is frames.Kind.ERROR:
            raise frames.parse_error(taken[1])
        return taken[1]


def many_data_nodes(count: int) -> dict[str, float]:
    """Returns what so many data nodes cost once they have joined and got their groups."""
    raise_descriptor_limit()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        write_private(folder / "secret", secrets.token_hex(32))
        address, reference = f"127.0.0.1:{free_ports(1)[0]}", f"file:{folder / 'secret'}"
        members = [{"id": 1, "address": address}]
        config = {
            "member": {"id": 1, "data": str(folder / "state"), "listen": address},
            "cluster": {"secret": reference, "initial_members": members, "planned_nodes": count},
        }
        (folder / "config.toml").write_text(tomli_w.dumps(config))
        log, secret = folder / "meta.log", load_secret(reference)
        member = holdfast.DaemonProcess("meta", "holdfast_metanode", folder / "config.toml", log)
        stack.callback(member.kill)
        member.start()
        admin = AdminClient([address], secret, _TIMEOUT_S)
        stack.callback(admin.close)
        admin.list_nodes()
        figures = uvloop.run(_run_nodes(address, secret, count, admin, member.pid))
        return figures | {"marked_down": log.read_text().count('"state": "down"')}


async def _run_nodes(
    address: str, secret: Secret, count: int, admin: AdminClient, pid: int
) -> dict[str, float]:
    began_s = time.monotonic()
    async with asyncio.timeout(_TIMEOUT_S), asyncio.TaskGroup() as group:
        tasks, ids = [], []
        for number in range(count):
            life = _node(address, secret, number)
            ids.append(await anext(life))
            tasks += [group.create_task(_drain(life))]
        await asyncio.to_thread(wait_for, "the placement", lambda: _is_placed(admin), _TIMEOUT_S)
        placed_s = time.monotonic() - began_s
        for node_id in ids:  # Earlier, each join would be sent to all nodes that came before.
            tasks += [group.create_task(_watch(address, secret, node_id))]
            await asyncio.sleep(0.01)
        cores = await _cores_used(pid)
        for task in tasks:
            task.cancel()
    return {"data_nodes": count, "placed_after_s": placed_s, "leader_cores": cores}


def _is_placed(admin: AdminClient) -> bool:
    time.sleep(2)  # Listing the nodes must not be the load.
    return all(node.groups for node in admin.list_nodes().nodes)


async def _node(address: str, secret: Secret, number: int) -> AsyncIterator[int]:
    """Joins, and yields its id then and after each heartbeat. Nobody connects to it."""
    caller, signed = await Caller.connect(address), _signed(secret)
    join = meta.JoinRequest(incarnation=1, tcp_address=f"127.1.{number >> 8}.{number & 255}:1")
    join.witness.SetInParent()
    join.host, join.rack, join.weight = f"host-{number}", f"rack-{number % 25}", 1
    joined = meta.JoinReply.FromString(await caller.call("Membership/Join", join, signed))
    heartbeat = meta.HeartbeatRequest(id=joined.id, witness=Witness(), incarnation=1)
    while True:
        yield joined.id
        await asyncio.sleep(joined.heartbeat_interval_ms / 1000)
        headers = signed | {CLOCK_HEADER: str(time.time_ns() // 1_000_000)}
        await caller.call("Membership/Heartbeat", heartbeat, headers)


async def _drain(life: AsyncIterator[int]) -> None:
    async for _ in life:
        pass


async def _watch(address: str, secret: Secret, node_id: int) -> None:
    caller = await Caller.connect(address)
    request = meta.WatchNodeRequest(id=node_id, accepts_deltas=True)
    await caller.call("Membership/WatchNode", request, _signed(secret))
    while True:
        await caller.next()


def _signed(secret: Secret) -> dict[str, str]:
    nonce = os.urandom(NONCE_BYTES)
    return {SIGNATURE_HEADER: sign(secret, frames.SIGNED_NAME, b"", int(time.time()), nonce)}


def many_followers(count: int) -> dict[str, float]:
    """Returns what so many connections cost, each of which waits for a volume's next change."""
    raise_descriptor_limit()
    with holdfast.local(arena_mib=64) as local, local.connect() as cluster:
        return uvloop.run(_run_followers(local, cluster.volume("watched", create=True), count))


async def _run_followers(
    local: holdfast.LocalCluster, volume: holdfast.Volume, count: int
) -> dict[str, float]:
    pid = local.members[0].pid
    headers = {"holdfast-tenant": local.tenant, "holdfast-key": local.key}
    first, named = await Caller.connect(local.address), ns.VolumeRequest(name=volume.name)
    info = ns.VolumeRecord.FromString(await first.call("Namespace/DescribeVolume", named, headers))
    request = ns.ReadBatch(wait_ms=30_000)
    request.operations.add(kind=ns.ReadOperation.CHANGES, volume=info.id, position=info.position)

    async def follow(caller: Caller) -> None:
        reply = ns.BatchResults(results=[ns.OperationResult()])
        while not reply.results[0].changes:
            reply.ParseFromString(await caller.call("Namespace/Read", request, headers))

    before_kib = resident_kib(pid)
    async with asyncio.timeout(_TIMEOUT_S), asyncio.TaskGroup() as group:
        for _ in range(count):
            group.create_task(follow(await Caller.connect(local.address)))
        await asyncio.sleep(5)
        cores = await _cores_used(pid, 30)
        kib, began_s = (resident_kib(pid) - before_kib) / count, time.monotonic()
        await asyncio.to_thread(volume.put, "news", b"")
    return {
        "connections": count,
        "leader_cores": cores,
        "kib_for_each": kib,
        "all_told_after_s": time.monotonic() - began_s,
    }


async def _cores_used(pid: int, seconds: float = _SAMPLE_S) -> float:
    before_s = cpu_seconds(pid)
    await asyncio.sleep(seconds)
    return (cpu_seconds(pid) - before_s) / seconds
