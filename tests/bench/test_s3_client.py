"""The S3 benchmark's client must notice a server that is fast because it is wrong."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from random import Random

import pytest

from bench.peers.gateways.s3_client import Endpoint, Request, send

SOURCE = Random(1).randbytes(1 << 20)
OFFSET, SIZE = 7, 900_000
RIGHT = SOURCE[OFFSET : OFFSET + SIZE]
RESPONSES = {
    "/right": (200, RIGHT),
    "/last-byte": (200, RIGHT[:-1] + bytes([RIGHT[-1] ^ 1])),
    "/short": (200, RIGHT[:-1]),
    "/refused": (503, RIGHT),
}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        status, body = RESPONSES[self.path]
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture(scope="module")
def endpoint():
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield Endpoint(server.server_port, "id", "secret")
        server.shutdown()


def test_right_responses_are_counted(endpoint):
    assert send(endpoint, iter([Request("GET", "/right", SOURCE, OFFSET, SIZE)] * 5), 2)[0] == 5


@pytest.mark.parametrize("path", ["/last-byte", "/short", "/refused"])
def test_a_wrong_response_ends_the_run(endpoint, path):
    with pytest.raises(RuntimeError, match=r"wrong bytes|unexpected response"):
        send(endpoint, iter([Request("GET", path, SOURCE, OFFSET, SIZE)]), 1)
