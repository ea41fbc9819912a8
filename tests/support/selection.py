"""A pytest plugin that marks and selects the tests, and divides them among the workers."""

import gc
import os
from types import SimpleNamespace

import pytest

from holdfast import DaemonProcess
from ops.programs import PROGRAMS
from tests.support.rounds import FULL

WORKERS_MAX = 8
LONG_TIMEOUT_S = 1800
"""When a long pass counts as hung. Some take minutes of CPU time, and share their core."""
SESSION_CLUSTERS = (
    *("local", "flash_cluster", "collecting_cluster", "served", "audited_cluster", "sites"),
    *("engine_cluster", "trusting_cluster"),
)
"""The fixtures whose cluster the files of one folder share."""
_LENGTHS = {"FULL", "rounds", "draw_seed", "seeds"}
"""A file that imports one of these has longer or different tests with HOLDFAST_FULL=1."""


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers():
    """Two workers for each core and one more, because tests often wait for daemons."""
    return min(2 * len(os.sched_getaffinity(0)) + 1, WORKERS_MAX)


def pytest_addoption(parser):
    parser.addoption(
        "--long", action="store_true", help="only what HOLDFAST_FULL=1 adds or extends"
    )
    parser.addoption(
        "--fifth", type=int, choices=range(1, 6), help="only this fifth of CI's long passes"
    )


@pytest.fixture(scope="session")
def daemons():
    """A fixture that starts daemons requests this one. Its tests then get the mark `process`."""


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Keeps the garbage collector from scanning all modules and tests again and again."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.hookimpl(tryfirst=True)  # `-m` and xdist read the marks in their own hooks.
def pytest_collection_modifyitems(config, items):
    _add_marks(items)
    selected = set(_selected(config, items))
    config.hook.pytest_deselected(items=[it for it in items if it not in selected])
    items[:] = [it for it in items if it in selected]
    if hasattr(config, "workerinput"):
        groups = {item: _group_of(item) for item in items}
        for item, group in groups.items():
            item.add_marker(pytest.mark.xdist_group(group))
        # Groups with daemons go first, so that short tests fill the end of the run.
        slow = {groups[item] for item in items if item.get_closest_marker("process")}
        items.sort(key=lambda item: groups[item] not in slow)


def _add_marks(items):
    varied = set()
    for item in items:
        if "daemons" in item.fixturenames:
            item.add_marker("process")
        if item.get_closest_marker("heavy"):
            item.add_marker("full")
        if item.get_closest_marker("variations") and not item.get_closest_marker("full"):
            if item.function in varied:
                item.add_marker("full")
            varied.add(item.function)
        has_timeout = item.get_closest_marker("timeout") or item.config.getoption("timeout")
        if (FULL or item.get_closest_marker("full")) and not has_timeout:
            item.add_marker(pytest.mark.timeout(LONG_TIMEOUT_S))


def _selected(config, items):
    marked = {it for it in items if it.get_closest_marker("full")}
    if fifth := config.getoption("fifth"):
        light = (it for it in marked if not it.get_closest_marker("heavy"))
        return sorted(light, key=lambda it: it.nodeid)[fifth - 1 :: 5]
    if config.getoption("long"):
        return [it for it in items if it in marked or _LENGTHS & vars(it.module).keys()]
    return items if FULL else [it for it in items if it not in marked]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    """Fails a test that starts a daemon, or runs a program that CI lacks, without its mark."""

    def refuse(daemon, *_):
        pytest.fail(
            f"to start {daemon.name}, request the fixture `daemons` or add the mark `process`"
        )

    def refuse_program(name):
        pytest.fail(f"CI does not install {name}: add the mark `heavy`")

    marks = {it.name for it in item.iter_markers()}
    with pytest.MonkeyPatch.context() as patch:
        if not {"process", "programs", "full"} & marks:
            patch.setattr(DaemonProcess, "_spawn", refuse)
        for name, (group, _) in PROGRAMS.items():
            if group == "full" and "heavy" not in marks:
                patch.setitem(PROGRAMS, name, (group, SimpleNamespace(locate=refuse_program)))
        return (yield)


def pytest_runtest_teardown(item, nextitem):
    """Ends a worker's session fixtures with each group, because idle daemons still use the CPU."""
    if hasattr(item.config, "workerinput") and nextitem and _group_of(nextitem) != _group_of(item):
        item.session._setupstate.teardown_exact(None)  # pytest has no public way to do this


def _group_of(item):
    """Tests of one group run in order on one worker, and share their clusters."""
    if part := item.get_closest_marker("part"):
        return f"{item.module.__name__}.{part.args[0]}"
    shared = [name for name in SESSION_CLUSTERS if name in item.fixturenames]
    return f"{item.module.__package__}.{shared[0]}" if shared else item.module.__name__
