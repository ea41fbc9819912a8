"""What every daemon serves its figures with."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import urllib.request
from collections.abc import Iterable

import pytest
from prometheus_client.metrics_core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from holdfast_kvstore.errors import FailedPrecondition
from holdfast_kvstore.runtime.metrics_server import MetricsServer
from holdfast_kvstore.settings.addresses import split_address


class OneFigure(Collector):
    def collect(self) -> Iterable[Metric]:
        yield GaugeMetricFamily("figure", "The only one", value=7)


def test_every_path_answers_the_figures() -> None:
    server = MetricsServer("127.0.0.1:0", OneFigure())
    try:
        for path in ("", "metrics"):
            with urllib.request.urlopen(f"http://{server.address}/{path}", timeout=5) as answer:
                assert "figure 7.0" in answer.read().decode().splitlines()
    finally:
        server.close()


def test_an_address_in_use_is_named() -> None:
    server = MetricsServer("127.0.0.1:0", OneFigure())
    try:
        with pytest.raises(FailedPrecondition, match=r"metrics\.listen"):
            MetricsServer(server.address, OneFigure())
    finally:
        server.close()


@pytest.mark.parametrize("said", [b"", b"GET / HT", b"\xff" * 4096, b"GET / HTTP/1.1\r\nX: "])
def test_a_caller_that_falls_silent_is_not_waited_for(said: bytes) -> None:
    server = MetricsServer("127.0.0.1:0", OneFigure(), silence_s=1.0)
    try:
        with socket.create_connection(split_address(server.address), 30) as connection:
            connection.sendall(said)
            with contextlib.suppress(ConnectionError):
                while connection.recv(4096):
                    pass
        with urllib.request.urlopen(f"http://{server.address}/", timeout=5) as answer:
            assert answer.status == 200
    finally:
        server.close()


def test_silent_callers_cannot_keep_a_scrape_out() -> None:
    server = MetricsServer("127.0.0.1:0", OneFigure(), silence_s=60)
    with contextlib.closing(server), contextlib.ExitStack() as silent:
        for _ in range(40):
            silent.enter_context(socket.create_connection(split_address(server.address), 30))
        with urllib.request.urlopen(f"http://{server.address}/", timeout=30) as answer:
            assert answer.status == 200


def test_it_responds_while_the_loop_that_started_it_is_blocked() -> None:
    async def daemon() -> bytes:
        with (
            contextlib.closing(MetricsServer("127.0.0.1:0", OneFigure())) as server,
            urllib.request.urlopen(f"http://{server.address}/", timeout=30) as answer,  # noqa: ASYNC210
        ):
            return answer.read()

    assert b"figure 7.0" in asyncio.run(daemon())
