"""Connections to the cluster and its gateways that come from a chosen loopback address."""

import http.client
import itertools
import selectors
import socket
from contextlib import ExitStack, closing, suppress
from threading import Lock, Thread

import grpc

from tests.support.gateways.storage_client import NO_PROXY
from tests.support.s3.clients import Reply

CALL_S = 120
_numbers = itertools.count()


class Failed(Exception):  # noqa: N818
    """A call has failed. `code` is one of the product's, or `forbidden` for either refusal."""

    def __init__(self, code, text):
        super().__init__(code, text)
        self.code, self.text = code, str(text)


class Caller(ExitStack):
    """Has an address that no daemon and no other caller has."""

    def __init__(self, addresses):
        super().__init__()
        high, low = divmod(next(_numbers), 250)
        self.address, self.addresses = f"127.0.{high + 1}.{low + 1}", addresses
        self._channels, self._lock = {}, Lock()

    def connect(self, gateway):
        host, _, port = self.addresses[gateway].rpartition(":")
        connection = socket.create_connection((host, int(port)), CALL_S, (self.address, 0))
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return connection

    def http(self, gateway, method, target, body=b"", headers=None):
        with closing(http.client.HTTPConnection(self.addresses[gateway])) as connection:
            connection.sock = self.connect(gateway)
            connection.request(method, target, body or None, headers or {})
            response = connection.getresponse()
            return Reply(response.status, response.headers, response.read())

    def rpc(self, gateway, method, requests, metadata, replies_max=None):
        """Returns the serialized replies. On the wire, every kind of call is a stream."""
        call = self._channel(gateway).stream_stream(method)
        bodies = [request.SerializeToString() for request in requests]
        replies = call(iter(bodies), metadata=metadata, timeout=CALL_S, wait_for_ready=True)
        try:
            return list(itertools.islice(replies, replies_max))
        except grpc.RpcError as error:
            code = dict(error.trailing_metadata() or ()).get("holdfast-code", error.code().name)
            raise Failed(code, error.details()) from None
        finally:
            replies.cancel()

    def _channel(self, gateway):
        """gRPC cannot choose its source address, so a relay connects for it."""
        with self._lock:
            if gateway not in self._channels:
                listener = self.enter_context(socket.create_server(("127.0.0.1", 0)))
                listener.settimeout(CALL_S)
                Thread(target=self._relay, args=(listener, gateway), daemon=True).start()
                channel = grpc.insecure_channel(f"127.0.0.1:{listener.getsockname()[1]}", NO_PROXY)
                self._channels[gateway] = self.enter_context(channel)
            return self._channels[gateway]

    def _relay(self, listener, gateway):
        with (
            suppress(OSError),
            listener.accept()[0] as near,
            self.connect(gateway) as far,
            selectors.DefaultSelector() as selector,
        ):
            near.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            selector.register(near, selectors.EVENT_READ, far)
            selector.register(far, selectors.EVENT_READ, near)
            while ready := selector.select(CALL_S):
                for source, _ in ready:
                    if not (data := source.fileobj.recv(1 << 16)):
                        return
                    source.data.sendall(data)
