"""Adapters count by their weights."""

from __future__ import annotations

import logging
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from holdfast.engines._core.counters import Counters
from holdfast.engines._identity.checkpoint import checkpoint_digest
from holdfast.engines.vllm.model.lora import Adapters
from tests.engines.vllm.vllm_stand_in import HASH_TOKENS, StandInEngine
from tests.support.engines.checkpoints import checkpoint

LOG = logging.getLogger("test")


@pytest.fixture
def adapters() -> Iterator[Adapters]:
    made = Adapters(Counters(), LOG)
    yield made
    made.close()


def salt(adapters: Adapters, path: Path, request: str) -> bytes | None:
    return adapters.salt(str(path), request).result(timeout=20.0)


def test_equal_weights_have_equal_salts_and_others_do_not(
    adapters: Adapters, tmp_path: Path
) -> None:
    for name, content in (("a", b"same"), ("b", b"same"), ("c", b"other")):
        (tmp_path / name).mkdir()
        (tmp_path / name / "adapter_model.safetensors").write_bytes(content)
    salts = [salt(adapters, tmp_path / name, name) for name in "abc"]
    assert salts[0] == salts[1] != salts[2]


def test_the_scale_of_an_adapter_counts(adapters: Adapters, tmp_path: Path) -> None:
    salts = []
    for alpha in ("16", "32"):
        folder = checkpoint(tmp_path / alpha)
        (folder / "adapter_config.json").write_text(f'{{"lora_alpha": {alpha}}}')
        salts.append(salt(adapters, folder, alpha))
    assert salts[0] != salts[1]


def test_an_adapter_whose_weights_changed_has_no_salt_from_then_on(
    adapters: Adapters, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    file = tmp_path / "adapter_model.safetensors"
    file.write_bytes(b"before")
    before = salt(adapters, tmp_path, "a")
    # The engine still computes with what it loaded.
    file.write_bytes(b"afterwards")
    assert salt(adapters, tmp_path, "b") is None
    assert salt(adapters, tmp_path, "a") == before, "what the request began with"
    # By now the engine may have loaded what lay there in between.
    file.write_bytes(b"before")
    assert salt(adapters, tmp_path, "c") is None
    assert [record.levelname for record in caplog.records] == ["WARNING"]
    assert "a new path" in caplog.text


def test_files_written_again_with_equal_contents_are_no_change(
    adapters: Adapters, tmp_path: Path
) -> None:
    file = tmp_path / "adapter_model.safetensors"
    file.write_bytes(b"same")
    before = salt(adapters, tmp_path, "a")
    (tmp_path / "copy").write_bytes(b"same")
    (tmp_path / "copy").replace(file)
    assert salt(adapters, tmp_path, "b") == before


def test_weights_that_change_while_they_are_read_have_no_salt(
    adapters: Adapters, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "adapter_model.safetensors"
    file.write_bytes(b"before")

    def overtaken(path: Path) -> str:
        file.write_bytes(b"afterwards")
        return checkpoint_digest(path)

    monkeypatch.setattr("holdfast.engines.vllm.model.lora.checkpoint_digest", overtaken)
    assert salt(adapters, tmp_path, "a") is None


def test_an_adapter_that_cannot_be_read_has_none_and_is_counted(tmp_path: Path) -> None:
    counters = Counters()
    adapters = Adapters(counters, LOG)
    assert salt(adapters, tmp_path / "missing", "a") is None
    assert counters.total("adapters_unread") == 1
    adapters.forget("a")
    adapters.close()


@pytest.fixture
def threads_take_turns_often() -> Iterator[None]:
    """So that what one thread asks twice in a row has often changed in between."""
    usual = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    yield
    sys.setswitchinterval(usual)


@pytest.mark.usefixtures("threads_take_turns_often")
def test_a_request_waits_until_its_adapters_weights_are_known(
    reach: dict[str, Any], tmp_path: Path
) -> None:
    named = {
        "lora_request": SimpleNamespace(
            lora_name="a", lora_path=str(checkpoint(tmp_path / "adapter"))
        )
    }
    prompt = list(range(4 * HASH_TOKENS + 1))
    with StandInEngine(reach, "adapted") as engine:
        engine.until_open()
        assert engine.run("first", prompt, **named) == 0
        for turn in range(500):
            request = engine.arrive(f"again-{turn}", prompt, **named)
            assert engine.matched(request) == 4 * HASH_TOKENS
            engine.finish(request)
