"""The HTTP server that gateways share."""

import asyncio
import contextlib
import http.client
import socket
import ssl
import threading

import pytest

from holdfast.errors import Unavailable
from holdfast_gateways.runtime.config import Listener
from holdfast_kvstore.runtime.http import Disconnected, HttpLimits, HttpServer, Response
from tests.chaos.certificate import write_self_signed

WAIT_S = 60


class Site:
    def __init__(self):
        self.disconnected = threading.Event()
        self.entered = threading.Event()
        self.released = threading.Event()

    async def __call__(self, exchange):
        try:
            await exchange.respond(await self.response(exchange))
        except Disconnected:
            self.disconnected.set()
            raise

    async def response(self, exchange):
        async def pieces(count):
            for _ in range(count):
                yield bytes(1 << 20)

        match exchange.path:
            case "/refuse":
                return Response(403)
            case "/stream":
                return Response(body=pieces(int(exchange.query)))
            case "/split":
                return Response(headers={"A": "1\r\nB: 2"})
            case "/hold":
                self.entered.set()
                await asyncio.to_thread(self.released.wait, WAIT_S)
        body = await exchange.read_all(8 << 20)
        return Response(413) if body is None else Response(body=exchange.path.encode() + body)


@contextlib.contextmanager
def serving(listener=None, **limits):
    site = Site()
    site.server = HttpServer(listener or Listener("127.0.0.1:0"), site, HttpLimits(**limits))
    site.address = ("127.0.0.1", int(site.server.start().split(":")[1]))
    try:
        yield site
    finally:
        site.released.set()
        site.server.stop()


def sent(site, data):
    connection = socket.create_connection(site.address, WAIT_S)
    connection.sendall(data)
    return connection


def rest_of(connection):
    with connection, connection.makefile("rb") as file:
        return file.read()


@pytest.mark.parametrize("tls", [False, True])
def test_bodies_of_every_framing_share_one_connection(tls, tmp_path):
    files = (tmp_path / "a.pem", tmp_path / "a.key") if tls else ()
    if tls:
        write_self_signed(["127.0.0.1"], *files)
        files[0].write_bytes(b"\xef\xbb\xbf" + files[0].read_bytes().replace(b"\n", b"\r\n"))
    with serving(Listener("127.0.0.1:0", *files)) as site:
        client = http.client.HTTPConnection(*site.address, timeout=WAIT_S)
        if tls:
            context = ssl.create_default_context(cadata=files[0].read_text("utf-8-sig"))
            client = http.client.HTTPSConnection(*site.address, timeout=WAIT_S, context=context)
        with contextlib.closing(client):
            for method, path, body, expected in (
                ("PUT", "/a", bytes(5 << 20), b"/a" + bytes(5 << 20)),
                ("PUT", "/b", iter([b"1", b"23"]), b"/b123"),
                ("HEAD", "/c", None, b""),
                ("GET", f"http{'s' * tls}://127.0.0.1:{site.address[1]}/d?e", None, b"/d"),
                ("GET", "/stream?9", None, bytes(9 << 20)),
            ):
                client.request(method, path, body)
                assert client.getresponse().read() == expected
            assert site.server.connections == 1
            client.request("PUT", "/refuse", bytes(20 << 20))
            with client.getresponse() as response:
                assert response.status == 403


def test_pipelined_requests_are_answered_in_order():
    with serving() as site:
        requests = b"PUT /1 HTTP/1.1\r\nContent-Length: 900000\r\n\r\n" + bytes(900_000)
        requests += b"GET /2 HTTP/1.1\r\nConnection: close\r\n\r\n"
        text = rest_of(sent(site, requests))
        assert 0 < text.index(b"/1" + bytes(900_000) + b"HTTP") < text.index(b"\r\n\r\n/2")


def test_a_client_that_has_closed_its_side_gets_its_response():
    with serving() as site:
        connection = sent(site, b"GET /stream?9 HTTP/1.1\r\n\r\n")
        connection.shutdown(socket.SHUT_WR)
        assert rest_of(connection).endswith(bytes(100) + b"\r\n0\r\n\r\n")


def test_a_body_is_asked_for_only_if_it_is_read():
    head = b" HTTP/1.1\r\nContent-Length: 1\r\nExpect: 100-continue\r\nConnection: close\r\n\r\n"
    with serving() as site:
        assert rest_of(sent(site, b"PUT /refuse" + head)).startswith(b"HTTP/1.1 403")
        connection = sent(site, b"PUT /a" + head)
        assert connection.recv(100) == b"HTTP/1.1 100 Continue\r\n\r\n"
        connection.sendall(b"x")
        assert rest_of(connection).endswith(b"/ax")


def test_malformed_requests_are_refused():
    put, chunked = b"PUT / HTTP/1.1\r\n", b"Transfer-Encoding: chunked\r\n"
    with serving() as site:
        for request, status in (
            (b"\x16\x03\x01 nonsense\r\n\r\n", 400),
            (put + b"Host: a\r\nHost: b\r\n\r\n", 400),
            (put + b"Content-Length: 1\r\n" + chunked + b"\r\n", 400),
            (put + b"Content-Length: -1\r\n\r\n", 400),
            (put + chunked + b"\r\nzz\r\n", 400),
            (put + b"Transfer-Encoding: gzip, chunked\r\n\r\n", 501),
            (put + b"Connection: upgrade\r\nUpgrade: h2c\r\nContent-Length: 1\r\n\r\nx", 400),
            (put + b"A: " + b"a" * 700_000, 431),
            (put + b"A: b\r\n" * 20_000 + b"\r\n", 431),
            (b"GET /split HTTP/1.0\r\n\r\n", 500),
        ):
            assert rest_of(sent(site, request)).startswith(b"HTTP/1.1 %d" % status), request[:80]


def test_stalled_clients_are_disconnected():
    with serving(stall_s=0.2) as site:
        for request in (b"", b"GET / HT", b"PUT / HTTP/1.1\r\nContent-Length: 2\r\n\r\nx"):
            with contextlib.suppress(ConnectionResetError):
                assert rest_of(sent(site, request)) == b""
        site.disconnected.clear()
        with sent(site, b"GET /stream?100000 HTTP/1.1\r\n\r\n"):
            assert site.disconnected.wait(WAIT_S)


def test_at_the_limit_an_idle_connection_makes_room_and_a_busy_one_does_not():
    with serving(connections_max=2) as site:
        busy = sent(site, b"GET /hold HTTP/1.0\r\n\r\n")
        assert site.entered.wait(WAIT_S)
        idle = sent(site, b"")
        assert rest_of(sent(site, b"GET /new HTTP/1.0\r\n\r\n")).endswith(b"/new")
        assert rest_of(idle) == b""
        site.released.set()
        assert rest_of(busy).endswith(b"/hold")


def test_stopping_lets_a_request_finish():
    with serving(grace_s=WAIT_S) as site:
        idle, busy = sent(site, b""), sent(site, b"GET /hold HTTP/1.1\r\n\r\n")
        assert site.entered.wait(WAIT_S)
        with pytest.raises(Unavailable, match="cannot listen"):
            HttpServer(Listener("{}:{}".format(*site.address)), site).start()
        stopper = threading.Thread(target=site.server.stop)
        stopper.start()
        assert rest_of(idle) == b""
        site.released.set()
        assert rest_of(busy).endswith(b"/hold")
        stopper.join()


@pytest.mark.filterwarnings("error")
def test_stopping_closes_the_sockets_that_are_being_accepted():
    def connect_repeatedly(address, has_connected):
        with contextlib.suppress(OSError):
            for _ in range(500):
                socket.create_connection(address, WAIT_S).close()
                has_connected.set()

    for _ in range(20):
        with serving(grace_s=WAIT_S) as site:
            has_connected = threading.Event()
            client = threading.Thread(target=connect_repeatedly, args=(site.address, has_connected))
            client.start()
            assert has_connected.wait(WAIT_S)
        client.join()
        assert site.server.connections == 0
