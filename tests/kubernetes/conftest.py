"""The cluster that most tests under a real kubelet share."""

import os
from pathlib import Path

import pytest

from tests.support.kubernetes_rig.cluster import Cluster
from tests.support.kubernetes_rig.node import Node, host_state, new_node, require_rig
from tests.support.kubernetes_rig.workspace import Workspace


def pytest_collection_modifyitems(items):
    """Tests with a node of their own go first, so that only one node runs at a time."""
    items.sort(key=lambda item: "cluster" in item.fixturenames)


@pytest.fixture(scope="session", autouse=True)
def host_before():
    require_rig()
    before = host_state()
    yield before
    assert host_state() == before


@pytest.fixture(scope="session")
def cluster():
    """The chart with the CSI driver. HOLDFAST_NODE names the folder of a node that has both."""
    if folder := os.environ.get("HOLDFAST_NODE"):
        yield Cluster(Node(Path(folder)))
        return
    with new_node("shared") as node:
        installed = Cluster(node)
        installed.install()
        installed.install_driver()
        yield installed


@pytest.fixture
def workspace(cluster):
    made = Workspace(cluster.node)
    yield made
    made.delete()
