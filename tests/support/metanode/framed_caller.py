"""Makes calls on one framed connection, without the client's retries."""

import socket

from holdfast_kvstore.metadata import frames
from holdfast_kvstore.metadata.frames import Kind
from holdfast_kvstore.settings.addresses import split_address
from holdfast_proto import namespace_pb2 as ns


class Caller:
    def __init__(self, address, headers):
        self.socket = socket.create_connection(split_address(address), timeout=60)
        self._parser = frames.FrameParser()
        self.socket.sendall(frames.PLAIN_PREFACE)
        assert self.socket.recv(frames.PREFACE_BYTES) == frames.PLAIN_PREFACE
        self.socket.sendall(frames.headers_frame(headers))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.socket.close()

    def send(self, method, request, timeout_s=60):
        body = request.SerializeToString()
        self.socket.sendall(frames.call_frame(f"/holdfast.v1.{method}", body, timeout_s))

    def receive(self):
        while (taken := self._parser.take()) is None:
            data = self.socket.recv(1 << 16)
            assert data, "the member has closed the connection"
            self._parser.feed(data)
        if taken[0] is Kind.ERROR:
            raise frames.parse_error(taken[1])
        return taken[1]

    def call(self, method, request):
        self.send(method, request)
        return self.receive()

    def result(self):
        return ns.BatchResults.FromString(self.receive()).results[0]

    def read(self, request):
        self.send("Namespace/Read", request)
        return self.result()
