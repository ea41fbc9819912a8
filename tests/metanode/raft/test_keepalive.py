"""A member's server accepts the keepalive pings of members of 0.4.0, which call by gRPC."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence
from typing import Any

import grpc.aio
import pytest

from holdfast_metanode.server.grpc_server import OPTIONS
from holdfast_proto import meta_pb2 as meta
from holdfast_proto.meta_pb2_grpc import RaftServicer, RaftStub, add_RaftServicer_to_server

FASTER = [
    (name, value // 10 if name.endswith(("keepalive_time_ms", "without_data_ms")) else value)
    for name, value in OPTIONS
]
"""The members' options, with pings ten times as often."""


class _Receiver(RaftServicer):
    async def Exchange(
        self, request_iterator: AsyncIterator[meta.RaftBatch], context: Any
    ) -> meta.RaftDone:
        async for _ in request_iterator:
            pass
        return meta.RaftDone()


@contextlib.asynccontextmanager
async def _idle_stream(server_options: Sequence[tuple[str, int]]) -> AsyncIterator[Any]:
    server = grpc.aio.server(options=server_options)
    add_RaftServicer_to_server(_Receiver(), server)  # type: ignore[abstract]
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}", options=FASTER) as channel:
            stream: Any = RaftStub(channel).Exchange()
            await stream.write(meta.RaftBatch())
            yield stream
    finally:
        await server.stop(None)


async def _outlast_default_servers() -> grpc.StatusCode:
    async with _idle_stream(FASTER) as stream:
        # Each of these ends after as many pings as a server with gRPC's defaults tolerates.
        for _ in range(2):
            async with _idle_stream(()) as refused:
                assert await refused.code() == grpc.StatusCode.UNAVAILABLE
        await stream.done_writing()
        code: grpc.StatusCode = await stream.code()
        return code


@pytest.mark.slow
def test_an_idle_stream_between_members_stays_open() -> None:
    assert asyncio.run(_outlast_default_servers()) == grpc.StatusCode.OK
