"""One cluster with flash for all tests of volumes that do not damage theirs."""

import itertools
from functools import cache

import pytest
import typer.main

import holdfast
from holdfast._volumes.data import reading, writing
from holdfast_metanode.commands.volumes import collect_garbage, snapshots
from holdfast_metanode.state.namespace import extent_pages, extent_tree, layer_index
from tests.client.command_runner import runner
from tests.client.volumes.in_process import DictTransfer, InProcess
from tests.patience import PATIENT

_numbers = itertools.count()
_get_command = cache(typer.main.get_command)
"""Building the parser costs more than most commands do."""


@pytest.fixture(scope="session")
def flash_cluster():
    layout = holdfast.LocalLayout(data_nodes=4, arena_mib=128, flash_mib=512, down_after_ms=15_000)
    with holdfast.LocalCluster(layout) as running:
        yield running


@pytest.fixture(scope="session")
def client(flash_cluster):
    with flash_cluster.connect(timeouts=PATIENT) as opened:
        yield opened


@pytest.fixture
def volume_name():
    return lambda: f"volume-{next(_numbers)}"


@pytest.fixture
def volume(client, volume_name):
    """An empty volume."""
    return client.volume(volume_name(), create=True)


@pytest.fixture
def dict_transfers(monkeypatch):
    for module in (reading, writing):
        monkeypatch.setattr(module, "Transfer", DictTransfer)


@pytest.fixture
def in_process(dict_transfers):
    """A cluster without processes, whose garbage collection runs only on request."""
    return InProcess()


@pytest.fixture
def tiny_steps(monkeypatch):
    """A few rows then take many steps to index or collect, and a few extents a tree of pages."""
    monkeypatch.setattr(collect_garbage, "_BUDGET", 3)
    monkeypatch.setattr(snapshots, "_INDEXED_AT_ONCE", 4)
    monkeypatch.setattr(layer_index, "_LINE_LAYERS_MIN", 1)
    monkeypatch.setattr(extent_tree, "_ROOT_ITEMS_MAX", 1)
    monkeypatch.setattr(extent_tree, "_PAGE_ITEMS_MAX", 3)
    monkeypatch.setattr(extent_pages, "_FREED_AT_ONCE", 0)


@pytest.fixture(scope="session")
def collecting_cluster():
    """One data node, and garbage collection and ticket expiry within seconds."""
    layout = holdfast.LocalLayout(
        arena_mib=128, flash_mib=256, gc_grace_s=5, ticket_life_s=10, down_after_ms=15_000
    )
    with holdfast.LocalCluster(layout) as running:
        yield running


@pytest.fixture
def run(flash_cluster, tmp_path, monkeypatch):
    """Runs `holdfast` commands against the cluster."""
    monkeypatch.setattr(typer.main, "get_command", _get_command)
    return runner(flash_cluster, tmp_path / "context.toml")
