"""Metadata members that answer what a test says, over the framed protocol on the loopback."""

import socket
import socketserver
import threading
from contextlib import suppress

from holdfast_kvstore.errors import HoldfastError
from holdfast_kvstore.metadata import frames
from holdfast_kvstore.metadata.frames import Kind


class FramedMember(socketserver.ThreadingTCPServer):
    """`answer(name, request)` returns the frames that respond to a call, or raises its error."""

    def __init__(self, answer, tls=None):
        super().__init__(("127.0.0.1", 0), None)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        self.answer, self._tls = answer, tls
        self.asked, self.headers, self.connections = [], [], []
        self.hung_up = threading.Event()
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
        parser = frames.FrameParser()
        while data := connection.recv(1 << 16):
            parser.feed(data)
            for kind, body in iter(parser.take, None):
                if kind is Kind.HEADERS:
                    self.headers.append(frames.parse_headers(body))
                    continue
                method, request, _ = frames.parse_call(body)
                self.asked.append(name := method.rpartition("/")[2])
                try:
                    connection.sendall(self.answer(name, request))
                except HoldfastError as error:
                    connection.sendall(frames.error_frame(error))

    def close_connections(self):
        for connection in self.connections:
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def stop(self):
        self.shutdown()
        self.close_connections()
        self.server_close()
