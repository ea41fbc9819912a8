"""LMCache's own remote server."""

from __future__ import annotations

import socket
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import torch
from lmcache.utils import CacheEngineKey
from lmcache.v1.memory_management import MemoryFormat
from lmcache.v1.protocol import (
    ClientCommand,
    ClientMetaMessage,
    ServerMetaMessage,
    ServerReturnCode,
)

from bench.peers.kv.store import Buffer
from tests.support.servers import free_port, is_listening, start_server


class LMCacheServer:
    """Sends the messages of LMCache's connector, without the cost of its asyncio layer."""

    def __init__(self, source: Buffer, destination: Buffer) -> None:
        port = free_port()
        server = [Path(sys.prefix, "bin", "lmcache_server"), "127.0.0.1", port]
        start_server(server, lambda: is_listening(port))
        self._socket = socket.create_connection(("127.0.0.1", port))
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._source, self._destination = source.views, destination.views

    def key(self, number: int) -> Any:
        return CacheEngineKey("peers", 1, 0, number, torch.float16)

    def put(self, keys: Sequence[Any], blocks: Sequence[int]) -> None:
        self._put(keys, [self._source[block] for block in blocks])

    def get(self, keys: Sequence[Any], blocks: Sequence[int]) -> None:
        for key, block in zip(keys, blocks, strict=True):
            view = self._destination[block]
            if self._request(ClientCommand.GET, key).length != len(view):
                raise RuntimeError("GET returned a block of another size")
            if self._socket.recv_into(view, len(view), socket.MSG_WAITALL) != len(view):
                raise RuntimeError("the server closed the connection")

    def delete(self, keys: Sequence[Any]) -> None:
        # The protocol has no delete; a tiny value frees the old one.
        self._put(keys, [memoryview(b"00")] * len(keys))

    def close(self) -> None:
        self._socket.close()

    def _put(self, keys: Sequence[Any], values: Sequence[memoryview]) -> None:
        for key, value in zip(keys, values, strict=True):
            self._send(ClientCommand.PUT, key, len(value))
            self._socket.sendall(value)
        # A put has no response, so one lookup shows that the server has taken the batch.
        self._request(ClientCommand.EXIST, keys[-1])

    def _send(self, command: Any, key: Any, nbytes: int) -> None:
        shape = torch.Size([nbytes // 2, 1, 1, 1] if nbytes else [0, 0, 0, 0])
        message = ClientMetaMessage(command, key, nbytes, MemoryFormat(1), torch.float16, shape)
        self._socket.sendall(message.serialize())

    def _request(self, command: Any, key: Any) -> Any:
        self._send(command, key, 0)
        header = self._socket.recv(ServerMetaMessage.packlength(), socket.MSG_WAITALL)
        response = ServerMetaMessage.deserialize(header)
        if response.code != ServerReturnCode.SUCCESS:
            raise RuntimeError(f"{command} failed: {response}")
        return response
