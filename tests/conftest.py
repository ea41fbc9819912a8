"""What all tests have in common."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, settings

pytest.register_assert_rewrite("tests.support")
pytest_plugins = [
    "tests.support.selection",
    "tests.support.minio",
    "tests.support.fixtures.gateways",
    "tests.support.fixtures.spaces",
    "tests.support.fixtures.volumes",
]
# These run only when their folder is named, as by `make test-kubernetes`.
collect_ignore = ["kubernetes"]

# No test multiplies large matrices, and numpy would start spinning threads in every process.
os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")

# How long an example takes says more about the machine than about what is tested. Examples are the
# same in every run, so that a change is judged by what it changes; HOLDFAST_EXPLORE=1 draws others.
settings.register_profile(
    "holdfast",
    deadline=None,
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow],
    derandomize=not os.environ.get("HOLDFAST_EXPLORE"),
)
settings.load_profile("holdfast")


def pytest_configure() -> None:
    """Makes Ctrl-C and hanging up work in processes of tests.

    A shell starts background commands with SIGINT ignored, `nohup` ignores SIGHUP, and children
    inherit that.
    """
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
        signal.signal(signal.SIGHUP, signal.SIG_DFL)


@pytest.fixture(scope="session", autouse=True)
def _private_context_file(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Keeps tests away from the developer's context file, and workers from each other's."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_CONFIG_HOME", str(tmp_path_factory.mktemp("config")))
        patch.setenv("XDG_DATA_HOME", str(tmp_path_factory.mktemp("share")))
        patch.delenv("HOLDFAST_CONTEXT", raising=False)
        yield


@pytest.fixture(scope="session", autouse=True)
def _secure_clusters() -> Iterator[None]:
    # Not at the top: numpy must be imported after OPENBLAS_NUM_THREADS is set.
    from tests.support.rounds import SECURE
    from tests.support.secure_clusters import secure_every_local_cluster

    with pytest.MonkeyPatch.context() as patch:
        if SECURE:
            secure_every_local_cluster(patch)
        yield
