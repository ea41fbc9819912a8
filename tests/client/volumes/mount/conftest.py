"""Two mounts of one volume, in which each test gets a directory."""

import itertools
import os
from types import SimpleNamespace

import pytest

from tests.client.volumes.mount.mounts import Mount, watchdog
from tests.support.privileges import require_fuse

_numbers = itertools.count()


@pytest.fixture(scope="package", autouse=True)
def _can_mount():
    require_fuse()


@pytest.fixture(autouse=True)
def _no_hanging():
    with watchdog():
        yield


@pytest.fixture(scope="package")
def two_mounts(flash_cluster, client, tmp_path_factory):
    volume, folder = client.volume("mounted", create=True), tmp_path_factory.mktemp("mounts")
    # Other users need a line in /etc/fuse.conf for this option.
    options = ["--allow-other"] if os.geteuid() == 0 else []
    mounts = [Mount(flash_cluster, "mounted", folder / name, *options) for name in "ab"]
    with mounts[0] as first, mounts[1] as second:
        yield volume, first, second


@pytest.fixture
def shared(two_mounts):
    """One directory: as `a` and `b` in the two mounts, and as `prefix` in `volume`."""
    volume, first, second = two_mounts
    name = f"test-{next(_numbers)}"
    (first / name).mkdir()
    return SimpleNamespace(volume=volume, prefix=f"{name}/", a=first / name, b=second / name)


@pytest.fixture
def folder(shared):
    """An empty directory in a mount."""
    return shared.a
