"""The members' network: one that went away or moved is reached again; closing ends what waits."""

from __future__ import annotations

import asyncio
import zlib
from types import SimpleNamespace
from typing import cast

import pytest

from holdfast.local_cluster.layout import free_ports
from holdfast_kvstore.errors import Unavailable
from holdfast_kvstore.metadata.frames import Kind, frame
from holdfast_kvstore.runtime.jobs import Jobs
from holdfast_kvstore.security.secret import Secret
from holdfast_metanode.clock import SystemClock
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.join import JoinClient, Registrar
from holdfast_metanode.config import parse_config
from holdfast_metanode.raft.channels import Channels
from holdfast_metanode.raft.interfaces import RoleStatus
from holdfast_metanode.raft.peers import PeerAddresses, PeerNetwork
from holdfast_metanode.raft.requests import Item, Unreachable
from holdfast_native import RaftMessage
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from tests.support.client.fake_members import FramedMember
from tests.support.metanode.rig import MachineRig
from tests.support.sites.proxy import DelayingProxy

MEMBERS = range(2, 34)
"""As many streams to one listener: what happens to one in fifty happens in every run."""
RESTARTS = 8
DEADLINE_S = 120


class _Listener(FramedMember):
    """Another member, as far as its network goes."""

    def __init__(self, port: int) -> None:
        self.all_heard = asyncio.Event()
        self.asked_for_snapshot = asyncio.Event()
        self.registered: asyncio.Queue[tuple[int, str]] = asyncio.Queue()
        self._missing = set(MEMBERS)
        self._on_loop = asyncio.get_running_loop().call_soon_threadsafe
        super().__init__(self._answer, port=port)

    def _answer(self, name: str, body: bytes) -> bytes:
        if name == "RaftBatch":
            messages = meta.RaftBatch.FromString(body).messages
            self._missing -= {RaftMessage.parse(data).to for data in messages}
            if not self._missing:
                self._on_loop(self.all_heard.set)
        elif name == "FetchSnapshot":  # The second piece never comes.
            self._on_loop(self.asked_for_snapshot.set)
            piece = meta.SnapshotPiece(bytes=b"one", crc32=zlib.crc32(b"one"))
            return frame(Kind.ITEM, piece.SerializeToString())
        elif name == "JoinMember":
            request = meta.MemberRequest.FromString(body)
            self._on_loop(self.registered.put_nowait, (request.id, request.address))
            return frame(Kind.REPLY, b"")
        return b""


def _heartbeat(member: int) -> RaftMessage:
    """From member 1 in term 1 (tikv/raft, eraftpb.Message)."""
    return RaftMessage.parse(bytes([0x08, 8, 0x10, member, 0x18, 1, 0x20, 1]))


async def _chatter(network: PeerNetwork, enough: asyncio.Event) -> None:
    """Sends at every turn of the loop, so that some message meets every state of the stream."""
    loop = asyncio.get_running_loop()
    messages = [_heartbeat(member) for member in MEMBERS]
    while not enough.is_set():
        network.send(messages)
        next_turn = loop.create_future()
        loop.call_soon(next_turn.set_result, None)
        await next_turn


def _channels() -> Channels:
    return Channels(Secret(b"s" * 32), SystemClock().unix_ms, None)


def _all_at(port: int) -> dict[int, str]:
    return dict.fromkeys(MEMBERS, f"127.0.0.1:{port}")


def _network(peer_addresses: PeerAddresses, reports: list[Item]) -> PeerNetwork:
    return PeerNetwork(
        1,
        peer_addresses,
        _channels(),
        lambda: b"",
        reports.append,
    )


async def _restart_while_sending() -> list[Item]:
    (port,) = free_ports(1)
    reports: list[Item] = []
    network = _network(PeerAddresses(_all_at(port)), reports)
    enough = asyncio.Event()
    chatter = asyncio.create_task(_chatter(network, enough))
    try:
        for _ in range(RESTARTS):
            listener = _Listener(port)
            try:
                await asyncio.wait_for(listener.all_heard.wait(), DEADLINE_S)
            finally:
                listener.stop()
    finally:
        enough.set()
        await chatter
        await network.close()
    return reports


@pytest.mark.full
def test_member_that_restarts_is_reached_again_whatever_the_stream_was_doing() -> None:
    reports = asyncio.run(_restart_while_sending())
    assert {Unreachable(member) for member in MEMBERS} <= set(reports)


async def _reach_where_configured() -> None:
    registered, configured = free_ports(2)
    peer_addresses = PeerAddresses(_all_at(configured))
    peer_addresses.learn(_all_at(registered).items())
    network = _network(peer_addresses, [])
    listener = _Listener(configured)
    enough = asyncio.Event()
    chatter = asyncio.create_task(_chatter(network, enough))
    try:
        await asyncio.wait_for(listener.all_heard.wait(), DEADLINE_S)
    finally:
        enough.set()
        await chatter
        await network.close()
        listener.stop()


def test_member_that_left_its_registered_address_is_looked_for_where_it_is_configured() -> None:
    """When most members move at once, nobody leads, and no new address can be registered."""
    asyncio.run(_reach_where_configured())


async def _reach_over_a_slow_link():
    (port,) = free_ports(1)
    listener = _Listener(port)
    link = DelayingProxy(f"127.0.0.1:{port}", delay_s=0.3)
    network = _network(PeerAddresses(dict.fromkeys(MEMBERS, link.address)), [])
    enough = asyncio.Event()
    chatter = asyncio.create_task(_chatter(network, enough))
    try:
        await asyncio.wait_for(listener.all_heard.wait(), DEADLINE_S)
    finally:
        enough.set()
        await chatter
        await network.close()
        link.close()
        listener.stop()


def test_member_is_reached_although_the_handshake_outlasts_the_reconnect_backoff():
    asyncio.run(_reach_over_a_slow_link())


async def _register_without_a_leader() -> tuple[int, str]:
    """A member starts at port 2; that it is at port 1 is what its cluster knows."""
    silent, answering = (f"127.0.0.1:{port}" for port in free_ports(2))
    listener = _Listener(int(answering.rpartition(":")[2]))
    values = {
        "member": {"id": 1, "data": "unused"},
        "cluster": {"secret": "env:NONE", "initial_members": [{"id": 1, "address": "127.0.0.1:2"}]},
    }
    member = SimpleNamespace(
        config=parse_config(values, "of the test"),
        machine=MachineRig().machine,
        host=SimpleNamespace(role_status=RoleStatus()),
        peer_addresses=PeerAddresses({1: "127.0.0.1:2", 2: silent, 3: answering}),
        leader_address=lambda: None,
        jobs=Jobs(),
    )
    channels = _channels()
    join_client = JoinClient(channels, 1, "127.0.0.1:2")
    registrar = Registrar(join_client, cast(MemberContext, member), "127.0.0.1:2")
    running = asyncio.create_task(registrar.run())
    try:
        return await asyncio.wait_for(listener.registered.get(), DEADLINE_S)
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
        channels.close()
        listener.stop()


def test_member_that_moved_registers_though_it_hears_of_no_leader() -> None:
    """The leader sends to the old address; any member that answers names it."""
    assert asyncio.run(_register_without_a_leader()) == (1, "127.0.0.1:2")


async def _close_while_fetching() -> None:
    (port,) = free_ports(1)
    listener = _Listener(port)
    network = _network(PeerAddresses(_all_at(port)), [])
    descriptor = records.CheckpointDescriptor(index=7, member=MEMBERS[0])
    try:
        fetching = asyncio.create_task(asyncio.to_thread(list, network.fetch(descriptor)))
        await asyncio.wait_for(listener.asked_for_snapshot.wait(), DEADLINE_S)
        await network.close()
        with pytest.raises(Unavailable):
            await asyncio.wait_for(fetching, DEADLINE_S)
        with pytest.raises(Unavailable):
            await asyncio.to_thread(list, network.fetch(descriptor))
    finally:
        listener.stop()


def test_a_snapshot_that_is_being_fetched_does_not_outlast_the_network() -> None:
    """The process could not end before it: its thread is joined."""
    asyncio.run(_close_while_fetching())
