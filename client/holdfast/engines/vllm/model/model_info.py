"""Reads the model and the block hashing from a VllmConfig, for both vLLM integrations.

`Any` stands for vLLM's own classes. This module imports vLLM only inside functions that need it.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from holdfast.engines._core.settings import CheckpointSettings
from holdfast.engines._identity.checkpoint import (
    Checkpoint,
    rotates_by_length,
    settings_digest,
    weights_named,
)
from holdfast.engines._identity.file_watch import changed_since, process_start_ns
from holdfast.engines._identity.fingerprint import Fields, FieldValue
from holdfast.engines.vllm.loader.url import version_in
from holdfast.errors import ConfigInvalid, Unsupported

_CONFIG_READ_NS = 3_600 * 1_000_000_000
"""How long before `started_ns` vLLM may have read the model's configuration."""


def started_ns(vllm_config: Any) -> int | None:
    """Returns a wall-clock time before the engine read its weights, taken from vLLM's instance id,
    which is a timestamp. Call this while the engine is being built, because vLLM replaces the id
    afterwards."""
    instance = getattr(vllm_config, "instance_id", None)
    if instance is None:
        return None
    found = re.match(r"\d{19}", instance)
    return int(found.group()) if found else process_start_ns()


def name_of_weights(
    vllm_config: Any, settings: CheckpointSettings, since_ns: int | None = None
) -> Callable[[], str]:
    """Returns a slow function that identifies the weights, including those of a draft model.

    `since_ns` is the result of `started_ns`, or None while the engine is still being built. See
    `weights_named` for the errors.
    """
    load = vllm_config.load_config
    return weights_named(
        settings,
        _checkpoint(vllm_config.model_config, load),
        _drafts(vllm_config.speculative_config, load),
        str(load.load_format),
        since_ns=since_ns or started_ns(vllm_config),
    )


def model_fields(vllm_config: Any, settings: CheckpointSettings) -> Fields:
    """Returns the fingerprint fields of the model's settings, without the weights."""
    model, cache = vllm_config.model_config, vllm_config.cache_config
    hf_config = model.hf_config.to_dict()
    own = settings.weights_id or settings.weights or model.hf_config_path or model.hf_overrides
    own = own or not _is_config_beside_weights(vllm_config, hf_config)
    return {
        "dtype": str(model.dtype).removeprefix("torch."),
        "cache_dtype": str(cache.cache_dtype),
        "cache_dtype_not_in": [
            str(layer) for layer in getattr(cache, "kv_cache_dtype_skip_layers", None) or []
        ],
        "quantization": _text(model.quantization),
        "quantization_settings": _text(getattr(model, "quantization_config", None)),
        "sliding_window": not model.disable_sliding_window,
        "positions": model.max_model_len if rotates_by_length(hf_config) else None,
        # Normally the weights' digest covers config.json. The loaded configuration is only a
        # fallback, because its defaults change with the versions of the engine's libraries.
        "config": settings_digest(hf_config) if own else None,
    }


def loaded_config(vllm_config: Any) -> str:
    """Returns a digest of the configuration that the engine has loaded, and of its draft's."""
    draft = getattr(vllm_config.speculative_config, "draft_model_config", None)
    models = (vllm_config.model_config, draft)
    configs = filter(None, (getattr(model, "hf_config", None) for model in models))
    return settings_digest([config.to_dict() for config in configs])


def label_of(vllm_config: Any) -> str:
    """Returns the model's type as the readable part of a space's name. The model's name is not
    used, because engines may share blocks under different names for one model."""
    return str(vllm_config.model_config.hf_config.model_type)


def hash_fields(vllm_config: Any) -> Fields:
    """Returns the fingerprint fields of the engine's block hashing. Raises ConfigInvalid if its
    hashes differ between processes."""
    from vllm.utils.hashing import get_hash_fn_by_name
    from vllm.v1.core.kv_cache_utils import resolve_none_hash_seed

    algorithm = vllm_config.cache_config.prefix_caching_hash_algo
    return hash_scheme(algorithm, partial(resolve_none_hash_seed, get_hash_fn_by_name(algorithm)))


def hash_scheme(algorithm: str, seed: Callable[[], str]) -> dict[str, FieldValue]:
    """Returns the fields for a hash algorithm and the seed that `seed` returns. Raises
    ConfigInvalid if the seed is random, because no other process could then find the blocks."""
    first = seed()
    if first != seed():
        raise ConfigInvalid(
            f"block hashes of this engine ({algorithm}) differ from process to process: set "
            "--prefix-caching-hash-algo sha256_cbor, or PYTHONHASHSEED to one value for all engines"
        )
    return {"hash": algorithm, "hash_seed": hashlib.sha256(first.encode()).hexdigest()[:32]}


def check_scales(vllm_config: Any) -> None:
    """Raises Unsupported if the KV cache's scales are computed at run time, outside the blocks."""
    if getattr(vllm_config.cache_config, "calculate_kv_scales", False):
        raise Unsupported(
            "the scales of this KV cache are computed while serving and are not in its blocks: "
            "use the checkpoint's scales (omit --calculate-kv-scales)"
        )


def _is_config_beside_weights(vllm_config: Any, loaded: Mapping[str, Any]) -> bool:
    """Whether the configuration that the weights' digest covers is the one that vLLM loaded."""
    folder = Path(vllm_config.model_config.model)
    version = _version(vllm_config.model_config)
    if version is not None:
        return folder.name == version  # The loader names its local copy after the version.
    if not folder.exists():
        # With `download_dir`, vLLM may keep the configuration and the weights in different caches.
        if vllm_config.load_config.download_dir is None:
            return True
        place = _checkpoint(vllm_config.model_config, vllm_config.load_config).place()
        return (place / "config.json").is_file()
    since_ns, file = started_ns(vllm_config), folder / "config.json"
    if since_ns is None or not file.is_file():
        return True
    if not changed_since(folder, since_ns - _CONFIG_READ_NS):
        return True
    # vLLM reads its configuration at an unknown time before `started_ns`, so file times cannot tell
    # whether it saw the change. Compare the values instead.
    try:
        on_disk = set(_values(json.loads(file.read_text())))
    except (OSError, ValueError):
        return False
    in_use = set(_values(loaded))
    names = {name for name, _ in in_use}
    differing = {name for name, _ in on_disk - in_use if name in names}
    return not differing and all(each in on_disk for each in in_use if each[0] == "factor")


def _values(config: Mapping[str, Any]) -> Iterator[tuple[str, float]]:
    """Yields the name and value of each number or flag in a configuration, at any depth."""
    for name, value in config.items():
        if isinstance(value, Mapping):
            yield from _values(value)
        elif isinstance(value, int | float):
            yield name, value


def _checkpoint(model: Any, load: Any) -> Checkpoint:
    # For a model in an object store, `model_weights` is its URL and `model` is a local copy.
    name = getattr(model, "model_weights", "") or model.model
    return Checkpoint(name, model.revision, load.download_dir, _version(model))


def _drafts(speculative: Any, load: Any) -> list[Checkpoint]:
    draft = getattr(speculative, "draft_model_config", None)
    if draft is None:
        return []
    own = getattr(speculative, "draft_load_config", None)
    if own is None or own.load_format == load.load_format:
        return [_checkpoint(draft, own or load)]
    return [replace(_checkpoint(draft, own), load_format=str(own.load_format))]


def _version(model: Any) -> str | None:
    """Returns the version of a model in a volume, or None. Workers load exactly that version."""
    return version_in(getattr(model, "model_weights", ""))


def _text(value: Any) -> str | None:
    if value is None or isinstance(value, str):
        return value
    return json.dumps(value, sort_keys=True, default=str)
