"""Reads the running engine's settings from SGLang."""

from __future__ import annotations

import math
import os
from collections.abc import Callable
from typing import Any

from sglang.srt.arg_groups.arg_utils import record_fields
from sglang.srt.runtime_context import (
    get_context,
    get_lora,
    get_model,
    get_parallel,
    get_serving,
    get_spec,
)

from holdfast.engines._identity.file_watch import process_start_ns
from holdfast.engines._identity.replicas import replicas_by_layer
from holdfast.engines.sglang.engine import Engine, WeightsInUse

_NAMES = ("model_path", "revision", "kv_cache_dtype", "dtype", "quantization", "load_format",
          "quantization_param_path", "qsa_indexer_dtype", "json_model_override_args",
          "context_length")  # fmt: skip


def running_engine() -> Engine:
    """Returns the running engine's settings, which are empty outside an SGLang server."""
    draft = _value(get_spec, "speculative_draft_model_path")
    model = {name: _value(get_model, name) for name in _NAMES}
    if _value(get_model, "weight_cache_mode") == "client":
        # Another process loaded the weights before this engine started.
        model["load_format"] = "ipc_cache"
    return Engine(
        model=model,
        draft_model_path=str(draft) if draft else None,
        draft_revision=_value(get_spec, "speculative_draft_model_revision"),
        draft_load_format=_value(get_spec, "speculative_draft_load_format"),
        serves_lora=bool(_value(get_lora, "enable_lora") or _value(get_lora, "lora_paths")),
        layer_partition=os.environ.get("SGLANG_PP_LAYER_PARTITION") or None,
        started_ns=process_start_ns(),
        context_layout=_value(get_parallel, "cp_kv_layout"),
        arguments=changed_fields(_value(get_context, "server_args")),
        environment=os.environ,
    )


def head_replicas(scheduler: Any, tp_size: int) -> int:
    """Returns `Engine.head_replicas` from the model of `scheduler`, which may be None. A draft
    model's heads may be in the same pages, and need not be replicated."""
    runner = getattr(getattr(scheduler, "tp_worker", None), "model_runner", None)
    if runner is None or _value(get_spec, "speculative_algorithm"):
        return 1
    from sglang.srt.layers.radix_attention import RadixAttention

    modules = runner.model.named_modules()
    layers = {name: it for name, it in modules if isinstance(it, RadixAttention)}
    found = replicas_by_layer([runner.model], layers, tp_size)
    return math.gcd(*(found.get(name, 1) for name in layers)) or 1


def changed_fields(record: Any) -> dict[str, Any]:
    """Returns the fields of a dataclass or msgspec struct that differ from their defaults.

    Of server arguments, these are the values that were given. SGLang derives many others from the
    model and the hardware, and keeps those apart.
    """
    given = getattr(record, "_raw_input", None) or {}
    changed = {}
    for field in record_fields(type(record)):
        value = given.get(field.name, getattr(record, field.name))
        default = field.default_factory() if callable(field.default_factory) else field.default
        if value != default:
            changed[field.name] = value
    return changed


def weights_in_use() -> WeightsInUse:
    """Returns the engine's current model path and weight version. It is cheap to call."""
    return WeightsInUse(_value(get_model, "model_path"), _value(get_serving, "weight_version"))


def _value(bag: Callable[[], Any], name: str) -> Any:
    try:
        return getattr(bag(), name, None)
    except (AttributeError, RuntimeError, ValueError):
        return None
