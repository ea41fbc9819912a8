"""Simulated GPUs, and one cluster with flash and enough nodes for ec:4+2."""

import pytest

import holdfast
from tests.support.cuda.simulated_cupy import SimulatedCupy
from tests.support.patience import PATIENT


@pytest.fixture(scope="session")
def wide_cluster(daemons):
    layout = holdfast.LocalLayout(data_nodes=6, arena_mib=128, flash_mib=128, down_after_ms=120_000)
    with holdfast.LocalCluster(layout) as running:
        yield running


@pytest.fixture(scope="session")
def client(wide_cluster):
    with wide_cluster.connect(transport="tcp", timeouts=PATIENT) as opened:
        yield opened


@pytest.fixture
def cupy():
    with SimulatedCupy().installed() as module:
        yield module
    module.end_work()


@pytest.fixture
def gpu(cupy):
    """With so little staging memory that most calls need several pieces."""
    with holdfast.Gpu(0, staging_bytes=1 << 20) as opened:
        yield opened


@pytest.fixture
def shared_gpu(cupy):
    """The object that `Space.register` uses, which must not outlive the test."""
    with holdfast.Gpu.shared(0) as shared:
        yield shared


@pytest.fixture
def stream(cupy):
    """The current stream, which is not the default one."""
    with cupy.cuda.Stream(non_blocking=True) as current:
        yield current
