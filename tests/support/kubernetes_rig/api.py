"""A small client of Kubernetes' API, for the tests, the DNS server and the sidecars."""

import json
import socket
from collections.abc import Callable
from contextlib import closing
from http.client import HTTPConnection

TIMEOUT_S = 120


class ApiError(OSError):
    """The API server has refused a request."""


class Api:
    def __init__(self, connect: Callable[[], HTTPConnection], token: str = ""):
        self._connect = connect
        self._headers = {"Authorization": f"Bearer {token}"} if token else {}

    @classmethod
    def through_proxy(cls, path: str) -> "Api":
        """Calls `kubectl proxy`, which listens on the Unix socket at `path`."""
        return cls(lambda: _UnixConnection(path))

    def request(self, path: str, method: str = "GET", body: dict | None = None) -> dict:
        """A patch is a merge patch."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        data = None if body is None else json.dumps(body)
        with closing(self._connect()) as connection:
            connection.request(method, path, data, self._headers | {"Content-Type": kind})
            with connection.getresponse() as response:
                if response.status >= 300:
                    raise ApiError(f"{method} {path}: {response.read().decode()}")
                return json.load(response)

    def items(self, path: str) -> list[dict]:
        return self.request(path)["items"]


class _UnixConnection(HTTPConnection):
    def __init__(self, path: str):
        super().__init__("localhost")
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(TIMEOUT_S)
        self.sock.connect(self._path)
