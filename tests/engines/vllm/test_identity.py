"""Blocks are named by the adapters that the workers really have."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from holdfast.engines.vllm.model.loaded_adapters import AdapterPins, LoadedAdapters
from holdfast.engines.vllm.step import Adapter
from tests.engines.vllm.vllm_stand_in import HASH_TOKENS, StandInEngine
from tests.support.engines.checkpoints import checkpoint

pytestmark = pytest.mark.process
PROMPT = list(range(4 * HASH_TOKENS + 1))
HIT = 4 * HASH_TOKENS


@pytest.fixture
def model(request: pytest.FixtureRequest) -> str:
    return f"identity-{request.node.name}"


def loads_adapter(engine: StandInEngine, folder: Path) -> dict[str, Any]:
    """The workers load the adapter. Returns the arguments of a request for it."""
    engine.until_open()
    for worker in engine.workers:
        with worker.side.adapters.loading(str(folder)):
            pass
    return {"lora_request": SimpleNamespace(lora_name="a", lora_path=str(folder))}


def test_an_adapter_replaced_before_its_first_request_stores_nothing(
    reach: dict[str, Any], model: str, tmp_path: Path
) -> None:
    folder = checkpoint(tmp_path / "adapter")
    with StandInEngine(reach, model) as old, StandInEngine(reach, model) as new:
        named = loads_adapter(old, folder)
        (folder / "model-1.safetensors").write_bytes(b"replaced")
        old.run("a", PROMPT, **named)
        assert old.counters.total("save_blocks_dropped/adapter_changed") == 4
        loads_adapter(new, folder)
        assert new.run("b", PROMPT, **named) == 0
        assert new.run("c", PROMPT, **named) == HIT
        assert old.matched(old.arrive("d", PROMPT, **named)) == 0


def test_an_adapter_replaced_before_its_first_request_loads_nothing(
    reach: dict[str, Any], model: str, tmp_path: Path
) -> None:
    folder = checkpoint(tmp_path / "adapter")
    with StandInEngine(reach, model) as old, StandInEngine(reach, model) as new:
        named = loads_adapter(old, folder)
        (folder / "model-1.safetensors").write_bytes(b"replaced")
        loads_adapter(new, folder)
        new.run("a", PROMPT, **named)
        assert old.run("b", PROMPT, **named) == 0
        assert old.counters.total("load_blocks_good") == 0


def test_an_adapter_that_changes_while_it_is_loaded_is_not_trusted(tmp_path: Path) -> None:
    folder, adapters = checkpoint(tmp_path / "adapter"), LoadedAdapters()
    claimed = Adapter(str(folder), b"digest")
    assert adapters.agrees(claimed)
    with adapters.loading(str(folder)):
        (folder / "model-1.safetensors").write_bytes(b"replaced")
    assert not adapters.agrees(claimed)


def test_nothing_is_loaded_for_an_adapter_that_is_read_again_in_every_step(
    reach: dict[str, Any], model: str, tmp_path: Path
) -> None:
    with StandInEngine(reach, model) as engine:
        named = loads_adapter(engine, checkpoint(tmp_path / "adapter"))
        assert [engine.run(name, PROMPT, **named) for name in "ab"] == [0, HIT]
        named["lora_request"].load_inplace = True
        assert engine.run("c", PROMPT, **named) == 0


def test_an_adapter_is_pinned_from_a_load_to_the_end_of_its_request(
    reach: dict[str, Any], model: str, tmp_path: Path
) -> None:
    path = str(checkpoint(tmp_path / "adapter"))
    lora = SimpleNamespace(lora_name="a", lora_path=path, lora_int_id=1, load_inplace=False)

    def read(asked: Any) -> str:
        pins.was_read(asked, "adapter", from_files=True)
        return "adapter"

    pins = AdapterPins(
        SimpleNamespace(_load_adapter=read, _adapter_manager=SimpleNamespace(get_adapter={}.get))
    )
    with StandInEngine(reach, model) as writer, StandInEngine(reach, model) as reader:
        writer.until_open()
        writer.run("a", PROMPT, lora_request=lora)
        reader.workers[0].side.pins = pins
        reader.until_open()
        assert [reader.run(name, PROMPT, lora_request=lora) for name in "bc"] == [HIT, HIT]
        reader.step({}, ended={"b"})
        assert pins.pinned(lora) == "adapter"
        reader.step({}, ended={"c"})
        assert pins.pinned(lora) is None
