"""The tests of the client that every transport passes, over RDMA."""

from __future__ import annotations

import contextlib
import io
from pathlib import Path

import pytest

import holdfast
from ops.soft_roce.cluster import RigCluster
from tests.support.fixtures import spaces

TESTS = Path(__file__).parents[1]
SUITE = (
    "kv/test_calls",
    "kv/test_pending",
    "kv/test_aio",
    "memory/test_segments",
    "kv/test_every_redundancy",
)
OPTIONS = (
    *("-q", "--tb=short", "--import-mode=importlib", "--noconftest", "--disable-warnings"),
    # A guest's files are read-only, and rewriting assertions takes it longer than testing.
    *("-p", "no:cacheprovider", "-p", "no:faulthandler", "--assert=plain", "--capture=no"),
    *("--disable-plugin-autoload", "-c", "/dev/null"),
)


class OverRdma:
    """Chooses the tests that run once for each transport, and hands them this one."""

    def __init__(self, connected: holdfast.Cluster) -> None:
        self._connected = connected

    @pytest.fixture(scope="session")
    def cluster(self) -> holdfast.Cluster:
        return self._connected

    def pytest_collection_modifyitems(self, items: list[pytest.Function]) -> None:
        items[:] = [it for it in items if {"cluster", "local"} & {*it.fixturenames} == {"cluster"}]


def scenario_rdma_conformance(cluster: RigCluster) -> None:
    files = [str(TESTS / "client" / f"{name}.py") for name in SUITE]
    with cluster.connect("rdma") as connected, contextlib.redirect_stdout(io.StringIO()) as said:
        status = pytest.main(
            [*OPTIONS, f"--rootdir={TESTS.parent}", *files], [spaces, OverRdma(connected)]
        )
        assert status == pytest.ExitCode.OK, f"{said.getvalue()}{connected.node_errors()}"
        assert connected.stats()["rdma_requests"] > 0
