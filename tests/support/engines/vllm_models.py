"""Models and engine configurations for the stand-in of vLLM."""

from __future__ import annotations

from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any


def engine(model_config: Any = None, **other: Any) -> Any:
    """An engine's VllmConfig, as far as it is read."""
    values = {
        "model_config": model_config or model(),
        "cache_config": cache(),
        "load_config": SimpleNamespace(load_format="auto", download_dir=None),
        "speculative_config": None,
    }
    return SimpleNamespace(**{**values, **other})


def model(told: Mapping[str, Any] | None = None, **other: Any) -> Any:
    """An engine's ModelConfig. told: what it made of the checkpoint's configuration."""
    config = {"model_type": "llama", **(told or {})}
    values: dict[str, Any] = {
        "model": "/models/llama",
        "model_weights": "",
        "revision": None,
        "dtype": "torch.bfloat16",
        "quantization": None,
        "quantization_config": None,
        "disable_sliding_window": False,
        "hf_config": SimpleNamespace(model_type="llama", to_dict=lambda: config),
        "hf_config_path": None,
        "hf_overrides": {},
        "max_model_len": 4096,
    }
    return SimpleNamespace(**{**values, **other})


def cache(**other: Any) -> Any:
    return SimpleNamespace(**{"cache_dtype": "auto", "kv_cache_dtype_skip_layers": [], **other})
