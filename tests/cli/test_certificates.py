"""`holdfast doctor` says until when the members' certificates hold."""

from __future__ import annotations

import contextlib
import json
import multiprocessing
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

import grpc
import pytest
from typer.testing import CliRunner

from holdfast_cli.app import app
from tests.support.datanode.certificates import self_signed

WAIT_S = 120


def serve(pipe, life):
    authority, key = self_signed(life or timedelta(hours=1))
    credentials = grpc.ssl_server_credentials([(key, authority)])
    server, address = grpc.server(ThreadPoolExecutor(1)), "127.0.0.1:0"
    port = (
        server.add_secure_port(address, credentials) if life else server.add_insecure_port(address)
    )
    server.start()
    pipe.send((port, authority))
    server.wait_for_termination(WAIT_S)


@contextlib.contextmanager
def member(life):
    """Yields the port and the authority of a server, which has no TLS if `life` is None.

    It is a process that gets killed, because grpcio 1.78 crashes if a server is stopped while it
    accepts a connection, such as the last one of `doctor`.
    """
    context = multiprocessing.get_context("spawn")
    ours, theirs = context.Pipe()
    process = context.Process(target=serve, args=(theirs, life))
    with ours, theirs:
        process.start()
        try:
            assert ours.poll(WAIT_S), "the server did not start"
            yield ours.recv()
        finally:
            process.kill()
            process.join(WAIT_S)


def finding_of(folder: Path, port: int, authority: bytes) -> tuple[str, str]:
    """What is found of the member at `port`: (level, words)."""
    (folder / "authority.pem").write_bytes(authority)
    reach = ("--address", f"127.0.0.1:{port}", "--ca-cert", str(folder / "authority.pem"))
    environment = {"XDG_CONFIG_HOME": str(folder), "HOLDFAST_SECRET": ""}
    done = CliRunner().invoke(app, [*reach, "doctor", "--json"], env=environment)
    found = {one["subject"]: one for one in json.loads(done.stdout)}[f"member 127.0.0.1:{port}"]
    return found["level"], found["found"]


@pytest.mark.parametrize(
    ("life", "level", "words"),
    [
        (timedelta(days=31), "fine", "accepts connections, certificate expires 20"),
        (timedelta(days=29, hours=1), "note", ", in 29 days"),
        (timedelta(days=-1), "problem", "its certificate is refused: certificate has expired"),
    ],
)
def test_the_end_of_a_certificate_is_told_in_time(
    tmp_path: Path, life: timedelta, level: str, words: str
) -> None:
    with member(life) as (port, authority):
        found = finding_of(tmp_path, port, authority)
    assert found[0] == level
    assert words in found[1]


def test_a_member_without_tls_is_told_from_one_that_is_not_there(tmp_path: Path) -> None:
    with member(None) as (port, authority):
        found = finding_of(tmp_path, port, authority)
    assert found[0] == "problem"
    assert "TLS" in found[1]
