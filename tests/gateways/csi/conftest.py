"""The driver's three processes, on the cluster that the tests of gateways share."""

import tempfile
from pathlib import Path

import pytest

from holdfast_gateways.csi.mount_point import MountPoint
from tests.support.csi.driver import CONTAINER, Role
from tests.support.privileges import require_fuse, require_namespaces, require_root


@pytest.fixture(scope="module")
def controller(served):
    with (
        tempfile.TemporaryDirectory(prefix="csi-") as folder,
        Role("controller", served, Path(folder)) as role,
    ):
        yield role


@pytest.fixture(scope="module")
def pods():
    """A folder for mount points that other users can enter. Its path is short, for sockets."""
    require_root("run the mounter")
    require_fuse()
    require_namespaces(*CONTAINER)
    with tempfile.TemporaryDirectory(prefix="csi-") as name:
        Path(name).chmod(0o755)
        (folder := Path(name) / "the pods").mkdir()
        yield folder
        for point in map(MountPoint, folder.iterdir()):
            point.detach_volume()
            point.remove()


@pytest.fixture(scope="module")
def mounter(served, pods):
    with Role("mounter", served, pods.parent) as role:
        yield role


@pytest.fixture(scope="module")
def node(served, pods, mounter):
    with Role("node", served, pods.parent) as role:
        yield role
