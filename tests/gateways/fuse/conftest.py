"""Mounts of one volume, in which each test gets a directory."""

import contextlib
import itertools
import os
from types import SimpleNamespace

import pytest

import holdfast
from tests.support.fuse.mounts import Mount, watchdog
from tests.support.patience import PATIENT
from tests.support.privileges import require_fuse

_numbers = itertools.count()


@pytest.fixture(scope="package", autouse=True)
def _can_mount():
    require_fuse()


@pytest.fixture(autouse=True)
def _no_hanging(request):
    timeout = request.node.get_closest_marker("timeout")
    with watchdog(*timeout.args if timeout else ()):
        yield


@contextlib.contextmanager
def _mounted(cluster, client, folder):
    volume = client.volume("mounted", create=True)
    # Other users need a line in /etc/fuse.conf for this option.
    options = ["--allow-other"] if os.geteuid() == 0 else []
    modes = {"durable": [], "write-back": ["--write-back"], "other": []}
    started = {
        name: Mount(cluster, "mounted", folder / name, *options, *mode)
        for name, mode in modes.items()
    }
    with contextlib.ExitStack() as stack:
        yield volume, {name: stack.enter_context(mount) for name, mount in started.items()}


@pytest.fixture(scope="package")
def mounts(flash_cluster, client, tmp_path_factory):
    with _mounted(flash_cluster, client, tmp_path_factory.mktemp("mounts")) as mounted:
        yield mounted


@pytest.fixture
def own_cluster(daemons):
    """For a test that writes so much that it would leave the others too little room."""
    layout = holdfast.LocalLayout(data_nodes=4, arena_mib=128, flash_mib=512, down_after_ms=15_000)
    with holdfast.LocalCluster(layout) as running:
        yield running


def _shared(mounts, mode):
    volume, points = mounts
    name = f"test-{next(_numbers)}"
    (points[mode] / name).mkdir()
    first, second = points[mode] / name, points["other"] / name
    return SimpleNamespace(volume=volume, prefix=f"{name}/", a=first, b=second, mode=mode)


@pytest.fixture(params=["durable", "write-back"])
def shared(mounts, request):
    """One directory: as `a` in a mount of either mode, as `b` in another, and as `prefix`."""
    return _shared(mounts, request.param)


@pytest.fixture(params=["durable", "write-back"])
def shared_alone(own_cluster, tmp_path, request):
    """As `shared`, in a cluster of the test's own."""
    with (
        own_cluster.connect(timeouts=PATIENT) as client,
        _mounted(own_cluster, client, tmp_path) as mounted,
    ):
        yield _shared(mounted, request.param)


@pytest.fixture
def durable(mounts):
    """As `shared`, without write-back."""
    return _shared(mounts, "durable")


@pytest.fixture
def folder(shared):
    """An empty directory in a mount."""
    return shared.a
