"""What vLLM's integrations know of the model and of block hashes, and what they refuse."""

from __future__ import annotations

import itertools
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from holdfast.engines._core.settings import CheckpointSettings
from holdfast.engines._identity.checkpoint import checkpoint_digest
from holdfast.engines._identity.fingerprint import Fingerprint
from holdfast.engines.vllm.model.model_info import (
    check_scales,
    hash_scheme,
    label_of,
    model_fields,
    name_of_weights,
)
from holdfast.errors import ConfigInvalid, Unsupported
from tests.support.engines.checkpoints import checkpoint
from tests.support.engines.vllm_models import cache, engine, model

_seeds = itertools.count()


def told(engine_config: Any, **settings: Any) -> str:
    fields = model_fields(engine_config, CheckpointSettings.of(settings))
    return Fingerprint(fields).digest


@pytest.mark.parametrize(
    "other",
    [
        engine(model(dtype="torch.float16")),
        engine(model(quantization="fp8")),
        engine(model(quantization_config={"linear": "fp8"})),
        engine(model(disable_sliding_window=True)),
        engine(cache_config=cache(cache_dtype="fp8")),
        engine(cache_config=cache(kv_cache_dtype_skip_layers=["3"])),
        engine(model({"rope_theta": 5}, hf_overrides={"rope_theta": 5})),
        engine(model({"rope_theta": 5}, hf_overrides=dict)),
    ],
)
def test_other_values_are_another_space(other: Any) -> None:
    assert told(other) != told(engine())


def test_what_libraries_make_of_a_configuration_counts_only_where_it_is_not_the_checkpoints() -> (
    None
):
    newer = model({"a_default_of_a_later_version": 1})
    assert told(engine(newer)) == told(engine())
    for settings in ({"weights_id": "w"}, {"weights": "/elsewhere"}):
        assert told(engine(newer), **settings) != told(engine(), **settings)
    apart = [model(each, hf_config_path="/elsewhere") for each in ({"a": 1}, {"a": 2})]
    assert told(engine(apart[0])) != told(engine(apart[1]))


def test_where_a_model_lies_and_what_it_is_called_does_not_count() -> None:
    there = model({"_name_or_path": "/there"}, model="/there", hf_overrides={"a": 1})
    here = model({"_name_or_path": "/here"}, model="/here", hf_overrides={"a": 1})
    assert told(engine(there)) == told(engine(here))
    assert label_of(engine(there)) == label_of(engine(here)) == "llama"


@pytest.mark.parametrize("form", ["longrope", "dynamic"])
def test_the_longest_sequence_counts_where_keys_depend_on_it(form: str) -> None:
    assert told(engine(model(max_model_len=8192))) == told(engine())
    rope = {"text_config": {"rope_parameters": {"rope_type": form}}}
    short, long = (engine(model(rope, max_model_len=tokens)) for tokens in (4096, 131_072))
    assert told(short) != told(long)


def test_scales_computed_while_serving_are_refused() -> None:
    check_scales(engine())
    with pytest.raises(Unsupported, match="calculate-kv-scales"):
        check_scales(engine(cache_config=cache(calculate_kv_scales=True)))


def test_a_hash_scheme_that_is_random_in_each_process_is_refused() -> None:
    scheme = hash_scheme("sha256", lambda: "fixed")
    assert scheme == hash_scheme("sha256", lambda: "fixed")
    assert scheme != hash_scheme("sha256", lambda: "other")
    with pytest.raises(ConfigInvalid, match=r"sha256_cbor.*PYTHONHASHSEED"):
        hash_scheme("xxhash", lambda: str(next(_seeds)))


# ---------------------------------------------------------------------------- weights


def named(engine_config: Any, **settings: Any) -> str:
    return name_of_weights(engine_config, CheckpointSettings.of(settings))()


def test_weights_are_those_of_the_model_and_its_draft(tmp_path: Path) -> None:
    folder, draft = (checkpoint(tmp_path / name, {"name": name}) for name in "ab")
    target = model(model=str(folder))
    assert named(engine(target)) == checkpoint_digest(folder)
    speculative = SimpleNamespace(draft_model_config=model(model=str(draft)))
    both = f"{checkpoint_digest(folder)},{checkpoint_digest(draft)}"
    assert named(engine(target, speculative_config=speculative)) == both
    assert named(engine(speculative_config=speculative), weights=folder) == both
    itself = SimpleNamespace(draft_model_config=target)
    assert named(engine(target, speculative_config=itself)) == named(engine(target))


def test_weights_that_are_in_no_file_here_need_a_name(tmp_path: Path) -> None:
    folder = str(checkpoint(tmp_path / "a", {}))
    dummy = SimpleNamespace(load_format="dummy", download_dir=None)
    made_up = engine(model(model=folder), load_config=dummy)
    stored = engine(model(model=folder, model_weights="s3://bucket/llama"))
    for each in (made_up, stored):
        with pytest.raises(ConfigInvalid, match="weights_id"):
            named(each)
        assert named(each, weights_id="llama@7f3a") == "id:llama@7f3a"


@pytest.mark.parametrize("load_format", ["dummy", "model_share"])
def test_a_draft_model_with_a_load_format_of_its_own_is_checked_too(
    tmp_path: Path, load_format: str
) -> None:
    folder, draft = (str(checkpoint(tmp_path / name, {"name": name})) for name in "ab")
    speculative = SimpleNamespace(
        draft_model_config=model(model=draft),
        draft_load_config=SimpleNamespace(load_format=load_format, download_dir=None),
    )
    with pytest.raises(ConfigInvalid, match=f"load format {load_format}"):
        named(engine(model(model=folder), speculative_config=speculative))


def in_volume(directory: str, version: str) -> Any:
    """A ModelConfig as the loader leaves it. Its local folder does not exist on this host."""
    return model(model=f"/cache/{version * 64}", model_weights=f"{directory}#{version * 64}")


def from_volume(target: Any, draft: Any = None, load_format: str = "holdfast") -> Any:
    load = SimpleNamespace(load_format=load_format, download_dir=None)
    speculative = SimpleNamespace(draft_model_config=draft)
    return engine(target, load_config=load, speculative_config=speculative)


def test_weights_in_a_volume_are_named_by_their_version_alone(tmp_path: Path) -> None:
    first, second = (in_volume("holdfast://models/llama/", version) for version in "ab")
    name = named(from_volume(first))
    assert name == named(from_volume(in_volume("holdfast://other@monday/copy/", "a")))
    local = model(model=str(checkpoint(tmp_path / "draft", {})))
    others = [(second, None), (first, second), (second, first), (first, local), (local, first)]
    assert len({name, *(named(from_volume(*models)) for models in others)}) == 1 + len(others)
    assert named(from_volume(first), weights_id="mine") == "id:mine"


def test_a_volume_does_not_name_weights_that_came_from_elsewhere() -> None:
    with pytest.raises(ConfigInvalid, match="model_share"):
        named(from_volume(in_volume("holdfast://models/llama/", "a"), load_format="model_share"))
    with pytest.raises(ConfigInvalid, match="weights_id"):
        named(from_volume(model(model_weights="holdfast://models/llama")))


def test_a_configuration_counts_unless_the_version_of_the_weights_covers_it() -> None:
    stored, settings = in_volume("holdfast://models/llama/", "a"), CheckpointSettings.of({})
    assert model_fields(from_volume(stored), settings)["config"] is None
    stored.model = "/models/another"
    assert model_fields(from_volume(stored), settings)["config"] is not None
