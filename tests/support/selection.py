"""A pytest plugin that marks and selects the tests, and divides them among the workers."""

import os

import pytest

from tests.support.rounds import FULL
from tests.support.source_files import ROOT

WORKERS_MAX = 8
SESSION_CLUSTERS = (
    *("local", "flash_cluster", "collecting_cluster", "served", "audited_cluster", "sites"),
    *("engine_cluster", "trusting_cluster"),
)
"""The fixtures whose cluster the files of one folder share."""


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers():
    """Two workers for each core, because tests often wait for daemons."""
    return min(2 * len(os.sched_getaffinity(0)), WORKERS_MAX)


@pytest.hookimpl(tryfirst=True)  # `-m` and xdist read the marks in their own hooks.
def pytest_collection_modifyitems(config, items):
    if not FULL:
        config.hook.pytest_deselected(items=[it for it in items if it.get_closest_marker("full")])
        items[:] = [it for it in items if not it.get_closest_marker("full")]
    if hasattr(config, "workerinput"):
        groups = {item: _group_of(item) for item in items}
        for item, group in groups.items():
            item.add_marker(pytest.mark.xdist_group(group))
        # Groups with daemons go first, so that short tests fill the end of the run.
        slow = {groups[item] for item in items if item.get_closest_marker("process")}
        items.sort(key=lambda item: groups[item] not in slow)


def pytest_runtest_teardown(item, nextitem):
    """Ends a worker's session fixtures with each group, because idle daemons still use the CPU."""
    if hasattr(item.config, "workerinput") and nextitem and _group_of(nextitem) != _group_of(item):
        item.session._setupstate.teardown_exact(None)  # pytest has no public way to do this


def _group_of(item):
    """Tests of one group run in order on one worker, and share their clusters."""
    *folders, file = item.path.with_suffix("").parts[len(ROOT.parts) + 1 :]
    if part := item.get_closest_marker("part"):
        return ".".join([*folders, file, *part.args])
    shared = (name for name in SESSION_CLUSTERS if name in item.fixturenames)
    return ".".join([*folders, next(shared, file)])
