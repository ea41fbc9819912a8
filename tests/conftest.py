"""What all tests have in common."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from tests.rounds import FULL, SECURE

WORKERS_MAX = 8
SESSION_CLUSTERS = {
    "client": (
        "local",
        "flash_cluster",
        "collecting_cluster",
        "served",
        "audited_cluster",
        "sites",
    ),
    "engines": ("engine_cluster",),
    "security": ("trusting_cluster",),
}
"""By top folder, the fixtures whose cluster several files share."""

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
        patch.delenv("HOLDFAST_CONTEXT", raising=False)
        yield


@pytest.fixture(scope="session", autouse=True)
def _secure_clusters() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        if SECURE:
            # Not at the top: numpy must be imported after OPENBLAS_NUM_THREADS is set.
            from tests.support.secure_clusters import secure_every_local_cluster

            secure_every_local_cluster(patch)
        yield


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers() -> int:
    """Two workers for each core, because tests often wait for daemons."""
    return min(2 * len(os.sched_getaffinity(0)), WORKERS_MAX)


@pytest.hookimpl(tryfirst=True)  # xdist reads the groups in its own hook
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselects the long passes unless HOLDFAST_FULL=1, and groups tests for parallel runs."""
    if not FULL:
        config.hook.pytest_deselected(items=[it for it in items if it.get_closest_marker("full")])
        items[:] = [it for it in items if not it.get_closest_marker("full")]
    if hasattr(config, "workerinput"):
        for item in items:
            item.add_marker(pytest.mark.xdist_group(_group_of(item)))
        # Groups with daemons go first, so that short tests fill the end of the run.
        slow = {_group_of(item) for item in items if item.get_closest_marker("process")}
        items.sort(key=lambda item: _group_of(item) not in slow)


def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> None:
    """Ends a worker's session fixtures with each group, because idle daemons still use the CPU."""
    if hasattr(item.config, "workerinput") and nextitem and _group_of(nextitem) != _group_of(item):
        item.session._setupstate.teardown_exact(None)  # pytest has no public way to do this


def _group_of(item: pytest.Item) -> str:
    """Tests of one group run in order on one worker, so each shared cluster starts only once."""
    parts = item.path.relative_to(Path(__file__).parent).with_suffix("").parts
    shared = (name for name in SESSION_CLUSTERS.get(parts[0], ()) if name in item.fixturenames)
    return next(shared, ".".join(parts))
