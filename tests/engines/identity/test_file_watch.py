"""Files that change between an engine's load and the digest name nothing."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from holdfast.engines._core.settings import CheckpointSettings
from holdfast.engines._identity.checkpoint import Checkpoint, checkpoint_digest, weights_named
from holdfast.engines._identity.file_watch import process_start_ns
from holdfast.engines._identity.fingerprint import Fingerprint
from holdfast.engines.sglang import engine as sglang
from holdfast.engines.sglang.settings import SglangSettings
from holdfast.engines.vllm.model.model_info import model_fields, name_of_weights
from holdfast.errors import ConfigInvalid
from holdfast.local_cluster.waiting import wait_for
from tests.support.engines.checkpoints import checkpoint
from tests.support.engines.vllm_models import engine, model

SETTINGS = CheckpointSettings.of({})
RELEASED_WEIGHTS = "c46af46e7379cf67796193900fc4dae7bc4a68143e9b2aa9b7f2c128a977f669"
RELEASED_FACTS = "1a0a6c3f63d64f07e1a77a76e46e324fa92daf0a926b7614e8f49f0fb3551d79"
"""Both were computed by release 0.1: its blocks hit as long as they stay the same."""
Naming = Callable[[Path, int], Callable[[], str]]


def later_ns(folder: Path) -> int:
    """Returns a time after every change so far, by the file system's coarse clock."""
    probe = folder / "clock"

    def touched() -> int:
        probe.touch()
        return probe.stat().st_ctime_ns

    first = touched()
    wait_for("the next tick", lambda: touched() > first, 10.0)
    return touched()


def by_vllm(path: Path, since_ns: int) -> Callable[[], str]:
    """As the connector and the tier name weights."""
    return name_of_weights(engine(model(model=str(path)), instance_id=f"{since_ns}_dp0"), SETTINGS)


def by_sglang(path: Path, since_ns: int) -> Callable[[], str]:
    running = sglang.Engine({"model_path": str(path)}, started_ns=since_ns)
    return sglang.name_of_weights(running, None, SglangSettings.of({"interface_v1": 1}))


@pytest.fixture
def root(tmp_path: Path) -> Path:
    """Has two releases, and `current/model` leads to the first."""
    for name in ("one", "two"):
        (tmp_path / name).mkdir()
        checkpoint(tmp_path / name / "model", {}, name.encode())
    (tmp_path / "current").symlink_to("one")
    return tmp_path


def switch_link(root: Path) -> None:
    (root / "next").symlink_to("two")
    (root / "next").replace(root / "current")


def overwrite(root: Path) -> None:
    (root / "one/model/model-1.safetensors").write_bytes(b"two")


def move_file(root: Path) -> None:
    (root / "two/model/model-1.safetensors").replace(root / "one/model/model-1.safetensors")


def remove_file(root: Path) -> None:
    (root / "one/model/model-1.safetensors").unlink()


def swap_parent(root: Path) -> None:
    (root / "one").rename(root / "old")
    (root / "two").rename(root / "one")


@pytest.mark.parametrize("naming", [by_vllm, by_sglang])
@pytest.mark.parametrize("change", [switch_link, overwrite, move_file, remove_file, swap_parent])
@pytest.mark.parametrize("early", [True, False])
def test_files_that_changed_after_the_start_name_nothing(
    root: Path, naming: Naming, change: Callable[[Path], None], early: bool
) -> None:
    since_ns = later_ns(root)
    if early:
        change(root)
    name = naming(root / "current/model", since_ns)
    if not early:
        change(root)
    with pytest.raises(ConfigInvalid, match="changed after the engine started"):
        name()


@pytest.mark.parametrize("naming", [by_vllm, by_sglang])
def test_unchanged_weights_keep_the_name_of_release_0_1(root: Path, naming: Naming) -> None:
    since_ns = later_ns(root)
    (root / "one/engine.log").write_text("a neighbour is no change")
    assert naming(root / "current/model", since_ns)() == RELEASED_WEIGHTS


def test_an_unchanged_model_keeps_the_facts_of_release_0_1(root: Path) -> None:
    config = engine(model(model=str(root / "current/model")), instance_id=str(later_ns(root)))
    assert Fingerprint(model_fields(config, SETTINGS)).digest == RELEASED_FACTS


@pytest.mark.parametrize(
    ("loaded", "same"),
    [
        ({"rope_parameters": {"rope_theta": 5.0}, "a_default": 1}, True),
        ({"rope_parameters": {"rope_theta": 6.0}}, False),
        ({"rope_parameters": {"rope_theta": 5.0, "factor": 4.0}}, False),
    ],
)
def test_a_configuration_that_is_not_the_files_counts_as_it_was_loaded(
    tmp_path: Path, loaded: dict[str, Any], same: bool
) -> None:
    folder = checkpoint(tmp_path / "a")
    (folder / "config.json").write_text(json.dumps({"rope_theta": 5}))
    config = engine(model(loaded, model=str(folder)), instance_id=str(later_ns(tmp_path)))
    assert (model_fields(config, SETTINGS)["config"] is None) is same


def test_this_process_started_in_the_past() -> None:
    assert 0 < time.time_ns() - process_start_ns() < 86_400 * 10**9


def test_a_partial_download_is_named_unless_its_branch_moved(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    since_ns, commit = later_ns(tmp_path), "1" * 40
    for name in ("snapshots", "refs"):
        (tmp_path / name).mkdir()
    folder = checkpoint(tmp_path / "snapshots" / commit)
    (tmp_path / "refs/main").write_text(commit)

    def snapshot_download(_: str, ignore_patterns: Any = None, **__: Any) -> str:
        if ignore_patterns != ["*"]:
            raise OSError("the snapshot is incomplete")
        return str(folder)

    def named(revision: str | None) -> str:
        return weights_named(SETTINGS, Checkpoint("acme/tiny", revision), since_ns=since_ns)()

    hub = SimpleNamespace(snapshot_download=snapshot_download)
    monkeypatch.setitem(sys.modules, "huggingface_hub", hub)
    assert named(None) == checkpoint_digest(folder)
    checkpoint(tmp_path / "snapshots" / ("2" * 40), weights=b"older")
    assert named(commit) == checkpoint_digest(folder)
    with pytest.raises(ConfigInvalid, match="changed after"):
        named(None)
