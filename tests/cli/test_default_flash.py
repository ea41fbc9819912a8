"""The flash that a local cluster has unless it is told otherwise."""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

import holdfast
from holdfast.local_cluster.daemon_configs import prepare_flash
from holdfast_cli.checks.local_layout import changes_of
from tests.support.patience import PATIENT

DATA = os.urandom(300_000)


@pytest.mark.process
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "sizes",
    [
        (None,),
        pytest.param((0, None, 128), marks=pytest.mark.full),
        pytest.param((128, None, 0, None), marks=pytest.mark.full),
        pytest.param((None, 9 << 10, None), marks=pytest.mark.full),
    ],
)
def test_files_survive_restarts_with_other_flash_options(tmp_path, sizes) -> None:
    is_stored = False
    for flash_mib in sizes:
        with (
            holdfast.local(arena_mib=64, directory=tmp_path, flash_mib=flash_mib) as local,
            local.connect(timeouts=PATIENT) as cluster,
        ):
            (node,) = local.admin.list_nodes().nodes
            assert node.takes_durable == (flash_mib != 0)
            if flash_mib is None:
                assert node.load.capacity_bytes == 64 << 20
            if flash_mib == 0:
                continue
            volume = cluster.volume("kept", create=True)
            if not is_stored:
                volume.put("file", DATA)
                is_stored = True
            assert volume.get("file") == DATA
    (tmp_path / "data-1" / "flash").unlink()


@pytest.mark.full
@pytest.mark.process
@pytest.mark.timeout(600)
def test_the_cache_stays_in_memory_and_a_removed_node_joins_again(tmp_path) -> None:
    keys = [bytes([number]) for number in range(64)]
    with holdfast.local(data_nodes=2, arena_mib=32, directory=tmp_path) as local:
        with local.connect(timeouts=PATIENT) as cluster:
            space = cluster.space("cache", block_bytes=65536, create=True)
            with space.allocate(64 * 65536) as region:
                assert space.put(keys, region.blocks(indices=range(64))).stored == 64
        local.data_nodes[1].stop()
        local.admin.remove_node(2, force=True)
        local.restart()
        assert [node.id for node in local.admin.list_nodes().nodes] == [1, 3]
        with local.connect(timeouts=PATIENT) as cluster:
            assert cluster.space("cache").exists(keys).count == 0
    # Node 1 was given about 2 MiB, and flushes its write-back queue when it stops.
    assert (tmp_path / "data-1" / "flash").stat().st_blocks * 512 < 1 << 20


@pytest.mark.parametrize(("free_mib", "size_mib"), [(1 << 20, 8192), (4100, 1024), (1, 64)])
def test_a_new_file_is_sparse_and_fits_the_disk(tmp_path, monkeypatch, free_mib, size_mib) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=free_mib << 20))
    assert prepare_flash(tmp_path, 2) == size_mib
    found = (tmp_path / "flash").stat()
    assert (found.st_size, found.st_blocks, found.st_mode & 0o077) == (size_mib << 20, 0, 0)
    assert prepare_flash(tmp_path, 64) == size_mib


@pytest.mark.parametrize(
    ("before", "now", "told"),
    [
        ({"flash_mib": 64}, {"durable_flash": True}, "keeps its size and data"),
        ({"durable_flash": True}, {"flash_mib": 64}, "keeps its size"),
        ({"durable_flash": True}, {}, "volumes and durable spaces cannot be read"),
    ],
)
def test_a_change_of_flash_is_reported(tmp_path: Path, before, now, told) -> None:
    layout = {"data_nodes": 1, "arena_mib": 256, **before}
    (tmp_path / "cluster.json").write_text(json.dumps({"layout": layout}))
    (line,) = changes_of(holdfast.LocalLayout(**now), tmp_path)
    assert told in line
