"""The client's end of one connection of the framed protocol."""

from __future__ import annotations

import os
import select
import socket
import ssl
from contextlib import suppress
from functools import partial
from threading import RLock
from typing import Any

from holdfast_kvstore.errors import (
    DeadlineExceeded,
    InvalidArgument,
    Unauthenticated,
    Unavailable,
    Unsupported,
)
from holdfast_kvstore.metadata import frames
from holdfast_kvstore.metadata.calls import Credential, Headers
from holdfast_kvstore.metadata.frames import Kind
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.waiting import in_thread, monotonic, wait_for_descriptor
from holdfast_kvstore.security.secret import NONCE_BYTES, SIGNATURE_HEADER, Secret, sign
from holdfast_kvstore.security.tls_files import with_remedy
from holdfast_kvstore.settings.addresses import split_address

_MAY_END_CONNECTION = {
    it.code for it in (Unauthenticated, InvalidArgument, Unsupported, Unavailable)
}
"""The errors after which a connection is not reused, because the member might close it."""
_RECEIVE_BYTES = 64 << 10
"""The size of one read. It exceeds a TLS record, so that no data stays behind in the TLS buffer,
where `poll` cannot see it."""


class Connection:
    """A connection for one call at a time. Any thread may `abort` it.

    `end_s` is a monotonic deadline. Methods raise DeadlineExceeded, and Unavailable on a failure.
    """

    def __init__(self, address: str) -> None:
        self.address = address
        self.is_reusable = False
        """Whether the last call has ended, and the member will take another."""
        self.is_lost = False
        self.idle_since_s = 0.0
        self._lock = RLock()  # Reentrant, because a finalizer may abort.
        self._socket: socket.socket
        self._is_open = self._is_aborted = False
        self._parser = frames.FrameParser()
        self._headers: Headers | None = None
        self._signature = ""

    def open(self, tls: ssl.SSLContext | None, end_s: float) -> None:
        """Connects, and exchanges the prefaces."""
        host, port = split_address(self.address)
        try:
            self._connect(host, port, end_s)
            self._exchange_prefaces(tls is not None, end_s)
            if tls is not None:
                self._shake_hands(tls, host, end_s)
        except (OSError, UnicodeError) as error:
            raise self._lost(with_remedy(error)) from None

    def send_call(self, credential: Credential, method: str, request: bytes, end_s: float) -> None:
        self.is_reusable = False
        data = frames.call_frame(method, request, end_s - monotonic())
        if (headers := credential.headers(self._signature)) != self._headers:
            self._headers, named = headers, dict(headers)
            self._signature = named.get(SIGNATURE_HEADER, "")
            data = frames.headers_frame(named) + data
        try:
            self._send(data, end_s)
        except ConnectionError:
            pass  # The member may have sent an error before it closed, which `receive` reads.
        except OSError as error:
            raise self._lost(error) from None

    def receive(self, end_s: float) -> tuple[Kind, bytes]:
        """Returns the next reply or item of the call, or raises the member's error."""
        parser = self._parser
        try:
            while (found := parser.take()) is None:
                if not (data := self._receive(_RECEIVE_BYTES, end_s)):
                    raise self._lost("it closed the connection")
                parser.feed(data)
            kind = found[0]
            if kind is Kind.REPLY or kind is Kind.BUSY_REPLY or kind is Kind.ITEM:
                self.is_reusable = kind is not Kind.ITEM
                return found
            if kind is not Kind.ERROR:
                raise frames.FrameError(f"it responded with a frame of type {kind.name}")
            refusal = frames.parse_error(found[1])
        except (OSError, frames.FrameError) as error:
            raise self._lost(error) from None
        self.is_reusable = refusal.code not in _MAY_END_CONNECTION
        try:
            raise refusal
        finally:
            del refusal  # Break the cycle: the error's traceback references this frame.

    def has_hung_up(self) -> bool:
        """Returns whether the member has closed this idle connection."""
        poller = select.poll()
        poller.register(self._socket, select.POLLRDHUP)
        return bool(poller.poll(0))

    def abort(self) -> None:
        """Makes the present wait and every later one fail at once."""
        with self._lock:
            self._is_aborted = True
            if self._is_open:
                with suppress(OSError):
                    # SSLSocket.shutdown would remove the TLS layer while another thread uses it.
                    socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def close(self) -> None:
        """Shuts the socket down, so that the member notices even if a forked child has a copy."""
        with self._lock:
            self.abort()
            self.drop()

    def drop(self) -> None:
        """Closes this process's copy of the socket. It takes no lock, so it is safe after fork."""
        if self._is_open:
            self._is_open = False
            self._socket.close()

    def _connect(self, host: str, port: int, end_s: float) -> None:
        targets, code = self._resolve(host, port, end_s), 0
        for index, (family, *_, target) in enumerate(targets):
            with self._lock:
                self.drop()
                self._socket, self._is_open = socket.socket(family), True
            self._socket.setblocking(False)
            # With these settings, a waiting call fails within 8 s if the member's host is gone.
            keep_alive(self._socket, idle_s=5, probe_s=1, probes=3)
            self._socket.connect_ex(target)
            left = len(targets) - index
            self._wait(monotonic() + (end_s - monotonic()) / left, to_write=True)
            if code := self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                continue
            with suppress(OSError):  # The wait has timed out, or there is no route.
                self._socket.getpeername()
                return
        if monotonic() >= end_s:
            raise self._timed_out()
        raise self._lost(os.strerror(code) if code else "there is no route to it")

    def _resolve(self, host: str, port: int, end_s: float) -> list[Any]:
        resolve = partial(socket.getaddrinfo, host, port, type=socket.SOCK_STREAM)
        with suppress(socket.gaierror):
            return resolve(flags=socket.AI_NUMERICHOST)
        try:
            return in_thread(resolve, end_s - monotonic())
        except TimeoutError:
            raise self._lost("its name was not resolved in time") from None

    def _exchange_prefaces(self, uses_tls: bool, end_s: float) -> None:
        ours, theirs = frames.TLS_PREFACE if uses_tls else frames.PLAIN_PREFACE, b""
        with suppress(ConnectionError):
            self._send(ours, end_s)
            while (left := frames.PREFACE_BYTES - len(theirs)) and (
                data := self._receive(left, end_s)
            ):
                if not frames.may_be_preface(theirs := theirs + data):
                    break
        if theirs != ours:
            raise self._lost(frames.preface_mismatch(theirs))

    def _shake_hands(self, tls: ssl.SSLContext, host: str, end_s: float) -> None:
        with self._lock:
            self._socket = secured = tls.wrap_socket(
                self._socket, server_hostname=host, do_handshake_on_connect=False
            )
        while True:
            try:
                return secured.do_handshake()
            except (ssl.SSLWantReadError, ssl.SSLWantWriteError) as error:
                self._wait(end_s, to_write=isinstance(error, ssl.SSLWantWriteError))
            except OSError:
                self._clear_tls_errors()
                raise

    def _send(self, data: bytes, end_s: float) -> None:
        rest: bytes | memoryview = data
        while True:
            try:
                if (sent := self._socket.send(rest)) == len(rest):
                    return
                rest = memoryview(rest)[sent:]
            except (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError) as error:
                self._wait(end_s, to_write=not isinstance(error, ssl.SSLWantReadError))
            except OSError:
                self._clear_tls_errors()
                raise

    def _receive(self, nbytes: int, end_s: float) -> bytes:
        while True:
            self._wait(end_s)
            try:
                return self._socket.recv(nbytes)
            except (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError):
                continue
            except OSError:
                self._clear_tls_errors()
                raise

    def _clear_tls_errors(self) -> None:
        """Empties OpenSSL's error queue of this thread. Python leaves a failed write in it
        (python/cpython#148594), which then fails the other TLS connections of the event loop.
        The `ssl` module has no call for this, but it empties the queue for each new TLS object."""
        if isinstance(secured := self._socket, ssl.SSLSocket):
            unused = ssl.MemoryBIO()
            secured.context.wrap_bio(unused, unused, server_hostname=secured.server_hostname)

    def _wait(self, end_s: float, *, to_write: bool = False) -> None:
        if self._is_aborted:
            raise self._lost("the call was cancelled")
        if (left_s := end_s - monotonic()) <= 0:
            raise self._timed_out()
        wait_for_descriptor(self._socket.fileno(), left_s, to_write=to_write)

    def _timed_out(self) -> DeadlineExceeded:
        return DeadlineExceeded(f"metadata node {self.address} did not respond in time")

    def _lost(self, cause: object) -> Unavailable:
        self.is_lost = True
        return Unavailable(
            f"the connection to metadata node {self.address} failed: {cause}",
            reason=Reason.UNREACHED,
        )


def new_signature(secret: Secret, now_s: int) -> str:
    """Returns a signature for the framed protocol, which a member accepts once."""
    return sign(secret, frames.SIGNED_NAME, b"", now_s, os.urandom(NONCE_BYTES))


def keep_alive(connection: socket.socket, *, idle_s: int, probe_s: int, probes: int) -> None:
    """Turns off Nagle's algorithm, and turns on TCP keepalive to detect a dead peer."""
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, idle_s)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, probe_s)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, probes)
