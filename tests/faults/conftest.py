"""Clusters that tests may damage."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator

import pytest

import holdfast
from tests.support.shared_cluster import reset, restore

_names = itertools.count()


@pytest.fixture(scope="module")
def module_cluster(daemons) -> Iterator[holdfast.LocalCluster]:
    """The cluster that `three_of_each` restores."""
    layout = holdfast.LocalLayout(
        data_nodes=3, metadata_nodes=3, arena_mib=64, heartbeat_interval_ms=200, down_after_ms=5000
    )
    with holdfast.LocalCluster(layout) as running:
        yield running


@pytest.fixture
def three_of_each(module_cluster: holdfast.LocalCluster) -> holdfast.LocalCluster:
    """Three metadata members and three data nodes, a short silence counts as down. Tests of a
    module get the same ones, whole again."""
    restore(module_cluster)
    return module_cluster


@pytest.fixture
def new_name() -> Callable[[], str]:
    """Names that no other test uses."""
    return lambda: f"space-{next(_names)}"


@pytest.fixture(scope="module")
def small_cluster(daemons) -> Iterator[holdfast.LocalCluster]:
    """The cluster that `one_of_each` resets."""
    layout = holdfast.LocalLayout(arena_mib=64, fault_injection=True, down_after_ms=60_000)
    with holdfast.LocalCluster(layout) as running:
        yield running


@pytest.fixture
def one_of_each(small_cluster: holdfast.LocalCluster) -> holdfast.LocalCluster:
    """One metadata member and one data node, without spaces. Tests of a module share them."""
    reset(small_cluster)
    return small_cluster


@pytest.fixture(params=["tcp", "shm"])
def transport(request: pytest.FixtureRequest) -> str:
    """Both ways to move bytes on one host."""
    return str(request.param)
