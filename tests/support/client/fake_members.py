"""Metadata members that answer what a test says, over the framed protocol on the loopback."""

import select
import socket
import socketserver
import threading
from collections.abc import Callable
from contextlib import suppress

from holdfast_kvstore.errors import HoldfastError
from holdfast_kvstore.metadata import frames
from holdfast_kvstore.metadata.frames import Kind

Answer = Callable[[str, bytes], bytes]


class FramedMember(socketserver.ThreadingTCPServer):
    """`answer(name, request)` returns the frames that respond to a call, or raises its error.

    It may also yield the frames. A Raft batch comes with the name `RaftBatch`.
    """

    allow_reuse_address = True
    request_queue_size = 128

    def __init__(self, answer, tls=None, port=0):
        super().__init__(("127.0.0.1", port), None)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        self.answer, self._tls = answer, tls
        self.asked, self.headers, self.connections = [], [], []
        self.hung_up = threading.Event()
        self.caller = threading.local()
        """`caller.headers` are those of the call that this thread answers."""
        threading.Thread(target=self.serve_forever, args=(0.01,)).start()

    def finish_request(self, connection, _):
        self.connections.append(connection)
        ours = frames.TLS_PREFACE if self._tls else frames.PLAIN_PREFACE
        with suppress(OSError):
            theirs = connection.recv(frames.PREFACE_BYTES, socket.MSG_WAITALL)
            connection.sendall(ours)
            if theirs == ours and self._tls:
                with self._tls.wrap_socket(connection.dup(), server_side=True) as secured:
                    self._serve(secured)
            elif theirs == ours:
                self._serve(connection)
        self.hung_up.set()

    def _serve(self, connection):
        parser, self.caller.connection = frames.FrameParser(), connection
        while data := connection.recv(1 << 16):
            parser.feed(data)
            for kind, body in iter(parser.take, None):
                if kind is Kind.HEADERS:
                    self.caller.headers = frames.parse_headers(body)
                    self.headers.append(self.caller.headers)
                    continue
                method, request = "RaftBatch", body
                if kind is Kind.CALL:
                    method, request, _ = frames.parse_call(body)
                self.asked.append(name := method.rpartition("/")[2])
                try:
                    response = self.answer(name, request)
                    for data in [response] if isinstance(response, bytes) else response:
                        connection.sendall(data)
                except HoldfastError as error:
                    connection.sendall(frames.error_frame(error))

    def is_caller_waiting(self):
        """Returns whether the connection of the call that this thread answers is still open."""
        poller = select.poll()
        poller.register(self.caller.connection, select.POLLRDHUP)
        return not poller.poll(0)

    def close_connections(self):
        for connection in self.connections:
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def stop(self):
        self.shutdown()
        self.close_connections()
        self.server_close()


class FakeMember(FramedMember):
    """`answer(name, request)` returns the serialized response of a unary call."""

    def __init__(self, answer: Answer, tls=None) -> None:
        super().__init__(lambda *call: frames.frame(Kind.REPLY, answer(*call)), tls)
