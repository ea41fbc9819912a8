"""The driver's three processes, on the cluster that the tests of gateways share."""

import tempfile
from pathlib import Path

import pytest

from holdfast_gateways.csi.mount_point import MountPoint
from tests.support.csi.driver import CONTAINER, Role, children_of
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
    """It ends its mounts when it is stopped, as without the chart's `--handover`."""
    with Role("mounter", served, pods.parent, "--handover=0s") as role:
        yield role


@pytest.fixture(scope="module")
def node(served, pods, mounter):
    with Role("node", served, pods.parent) as role:
        yield role


@pytest.fixture
def volume(controller, library):
    return library.volume(controller.claim())


@pytest.fixture
def keys(library, volume):
    return lambda: {it.id: it for it in library.keys.list() if volume.name in it.volumes}


@pytest.fixture
def path(pods, node, mounter, volume, keys):
    """A mount point. Unpublishing it must leave no directory, process or key."""
    yield (path := pods / volume.name)
    for _ in range(2):
        node.unpublish(volume.name, path)
    assert (path.exists(), children_of(mounter.pid), keys()) == (False, [], {})
