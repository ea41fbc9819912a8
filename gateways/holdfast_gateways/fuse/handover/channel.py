"""The socket on which a mount's process waits for a successor, and the framing of messages."""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Sequence
from pathlib import Path

_LENGTH = struct.Struct("<Q")
_CREDENTIALS = struct.Struct("iII")
_DESCRIPTORS_AT_ONCE = 250
"""Linux passes at most 253 in one message."""


def address_of(device: str, path: Path | None) -> str:
    """Returns `path`, or else an abstract socket address that contains the mount's `device`."""
    return f"\0holdfast-mount-{device}" if path is None else str(path)


def listen(address: str) -> socket.socket:
    """Returns a listening socket. It replaces one that a dead process has left at a path."""
    if not address.startswith("\0"):
        Path(address).unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX)
    try:
        listener.bind(address)
        listener.listen()
    except OSError:
        listener.close()
        raise
    return listener


class Channel:
    """A handover connection. Its methods raise OSError, also if the peer is gone or too slow."""

    def __init__(self, connection: socket.socket) -> None:
        self._socket = connection

    def is_own_user(self) -> bool:
        raw = self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
        return _CREDENTIALS.unpack(raw)[1:] == (os.geteuid(), os.getegid())

    def send(self, message: bytes) -> None:
        self._socket.sendall(_LENGTH.pack(len(message)) + message)

    def receive(self) -> bytes:
        return self._read(*_LENGTH.unpack(self._read(_LENGTH.size)))

    def send_descriptors(self, descriptors: Sequence[int]) -> None:
        for start in range(0, len(descriptors), _DESCRIPTORS_AT_ONCE):
            socket.send_fds(self._socket, [b"\0"], descriptors[start:][:_DESCRIPTORS_AT_ONCE])

    def receive_descriptors(self, count: int) -> list[int]:
        """Returns this many descriptors, which no child process inherits."""
        found: list[int] = []
        while len(found) < count:
            _, received, flags, _ = socket.recv_fds(self._socket, 1, _DESCRIPTORS_AT_ONCE)
            if not received or flags & socket.MSG_CTRUNC:
                raise ConnectionError("descriptors are missing: see `ulimit -n`")
            found += received
        for descriptor in found:
            os.set_inheritable(descriptor, False)
        return found

    def _read(self, length: int) -> bytes:
        data = bytearray()
        while len(data) < length:
            if not (part := self._socket.recv(min(length - len(data), 1 << 20))):
                raise ConnectionError("the other process has ended the connection")
            data += part
        return bytes(data)
