"""Messages between a worker and the process that runs its functions."""

from __future__ import annotations

import socket
from typing import Any

import msgpack

_MESSAGE_BYTES_MAX = 1 << 30


class Channel:
    """One end of a socket pair. Its methods raise TimeoutError, and OSError once it is closed."""

    def __init__(self, end: socket.socket) -> None:
        self._socket = end
        self._unpacker = msgpack.Unpacker(max_buffer_size=_MESSAGE_BYTES_MAX, use_list=False)

    def send(self, message: dict[str, Any], wait_s: float | None = None) -> None:
        self._socket.settimeout(wait_s)
        self._socket.sendall(msgpack.packb(message, unicode_errors="backslashreplace"))

    def receive(self, wait_s: float | None = None) -> dict[str, Any]:
        self._socket.settimeout(wait_s)
        while (message := next(self._unpacker, None)) is None:
            if not (data := self._socket.recv(1 << 18)):
                raise ConnectionResetError
            self._unpacker.feed(data)
        return dict(message)

    def close(self) -> None:
        self._socket.close()
