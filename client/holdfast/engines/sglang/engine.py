"""What a running SGLang says of itself beside what it tells its storage backend."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from holdfast.engines._identity.checkpoint import Checkpoint, weights_named
from holdfast.engines._identity.fingerprint import Fields, FieldValue
from holdfast.engines.sglang.arguments import argument_fields
from holdfast.engines.sglang.settings import SglangSettings

_MODEL = ("kv_cache_dtype", "dtype", "quantization", "quantization_param_path", "qsa_indexer_dtype",
          "json_model_override_args")  # fmt: skip


@dataclass(frozen=True, slots=True)
class Engine:
    """Settings of the engine that change the bytes, as it runs; empty where it tells none."""

    model: Mapping[str, Any]
    """Names of `--model-path` and the like, with their values in effect."""
    draft_model_path: str | None = None
    """Of speculative decoding."""
    draft_revision: str | None = None
    draft_load_format: str | None = None
    """None: the draft model is read as the target is."""
    serves_lora: bool = False
    """Whether requests may name an adapter."""
    layer_partition: str | None = None
    """How many layers each pipeline stage has ("16,15,15,15"), where an operator says so."""
    started_ns: int | None = None
    """A wall-clock time before the engine read its weights."""
    context_layout: str | None = None
    """How context-parallel ranks divide the KV, where an operator says so."""
    arguments: Mapping[str, Any] = field(default_factory=dict)
    """The server arguments that were given and differ from their defaults."""
    environment: Mapping[str, str] = field(default_factory=dict, repr=False)
    """The engine's environment variables."""

    @property
    def fields(self) -> Fields:
        """For the fingerprint."""
        content = {name: self.model.get(name) for name in _MODEL}
        fields: dict[str, FieldValue] = {
            "engine_settings": json.dumps(content, sort_keys=True, default=str)
        }
        if self.layer_partition:
            fields["layer_partition"] = self.layer_partition
        if self.context_layout:
            fields["context_layout"] = self.context_layout
        return {**fields, **argument_fields(self.arguments, self.environment)}


@dataclass(frozen=True, slots=True)
class WeightsInUse:
    """Which weights the engine computes with; it can change them while it runs."""

    model_path: str | None
    version: str | None


def name_of_weights(
    engine: Engine, model_name: str | None, settings: SglangSettings
) -> Callable[[], str]:
    """Answers a function that names the weights, those of a draft model included.

    model_name: what the storage backend is told, for an engine that does not say more. See
    `weights_named`: the function takes long, and both raise what it says.
    """
    model = Checkpoint(
        engine.model.get("model_path") or model_name or "a model without a name",
        engine.model.get("revision"),
    )
    draft = model  # Without a path, a drafter's weights are in the target's checkpoint.
    if engine.draft_model_path:
        draft = Checkpoint(engine.draft_model_path, engine.draft_revision)
    content = engine.model.get("load_format")
    return weights_named(
        settings,
        model,
        [replace(draft, load_format=engine.draft_load_format)],
        None if content is None else str(content),
        engine.model.get("context_length"),
        engine.started_ns,
    )
