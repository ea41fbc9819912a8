"""The Unix sockets through which the processes of a host claim pieces and find each other.

A process claims a piece by binding an abstract socket address that is derived from the piece's
name. The kernel grants an address to one process only, and frees it when that process dies, so
there is no coordinator and nothing to clean up.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import hmac
import os
import socket
import struct

LINKS_MAX = 64
"""The most readers of one piece."""
_CREDENTIALS = struct.Struct("iII")
_MESSAGE_BYTES_MAX = 256
_PROOF_BYTES = 32


class Address:
    """The place of one piece among the processes that know `secret`."""

    def __init__(self, secret: bytes, name: bytes) -> None:
        self._key = hmac.digest(secret, name, "sha256")
        self._path = "\0holdfast/" + hmac.digest(self._key, b"address", "sha256").hex()

    def connect(self) -> Link | None:
        """Returns a link to the process that has claimed the piece, or None if none has."""
        end = _new_socket()
        if end.connect_ex(self._path):
            end.close()
            return None
        return Link(end, self)

    def claim(self) -> socket.socket | None:
        """Returns a listening socket, or None if another process has claimed the piece."""
        listener = _new_socket()
        try:
            listener.bind(self._path)
            listener.listen(LINKS_MAX)
        except OSError as error:
            listener.close()
            if error.errno != errno.EADDRINUSE:
                raise
            return None
        return listener

    def proof(self, process: int) -> bytes:
        """Shows that `process` knows the secret, which the address cannot: every process can list
        the addresses. The kernel names a message's sender, so a replayed proof is useless."""
        return hmac.digest(self._key, b"process %d" % process, "sha256")


class Link:
    """A connection between the owner of a piece and one reader. Its methods raise OSError."""

    def __init__(self, end: socket.socket, address: Address) -> None:
        end.setblocking(False)
        self._end = end
        self._address = address
        credentials = end.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
        self.process, user, _ = _CREDENTIALS.unpack(credentials)
        self.is_foreign = user != os.geteuid()

    def send(self, message: bytes = b"", descriptor: int | None = None) -> None:
        """Sends a message. It fails if the other side has called `shut_down`, or has died."""
        if self.is_foreign:
            raise PermissionError("the other process belongs to another user")
        rights = [] if descriptor is None else [struct.pack("i", descriptor)]
        self._end.sendmsg(
            [self._address.proof(os.getpid()), message],
            [(socket.SOL_SOCKET, socket.SCM_RIGHTS, it) for it in rights],
            socket.MSG_NOSIGNAL,
        )

    async def receive(
        self, descriptors: contextlib.ExitStack, timeout_s: float | None = None
    ) -> tuple[bytes, list[int]]:
        """Returns the next message and its descriptors, which `descriptors` will close."""
        loop, is_readable = asyncio.get_running_loop(), asyncio.Event()
        loop.add_reader(self._end, is_readable.set)
        try:
            with contextlib.suppress(TimeoutError):  # This process itself may have stalled.
                async with asyncio.timeout(timeout_s):
                    await is_readable.wait()
        finally:
            loop.remove_reader(self._end)
        try:
            message, received, _, _ = socket.recv_fds(self._end, _MESSAGE_BYTES_MAX, 1)
        except BlockingIOError:
            raise TimeoutError("the other process is silent") from None
        for descriptor in received:
            descriptors.callback(os.close, descriptor)
        if not hmac.compare_digest(message[:_PROOF_BYTES], self._address.proof(self.process)):
            raise ConnectionError("the other process has left, or has another key")
        return message[_PROOF_BYTES:], received

    def shut_down(self) -> None:
        """Ends the link, even if a forked child has inherited the socket."""
        self._end.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self._end.close()


def _new_socket() -> socket.socket:
    return socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
