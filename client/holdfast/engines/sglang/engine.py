"""The settings of a running SGLang that it does not pass to its storage backend."""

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
    """The engine's effective settings that change the KV bytes. Unreported ones are empty."""

    model: Mapping[str, Any]
    """The effective values of the model's arguments, such as `model_path`, by name."""
    draft_model_path: str | None = None
    draft_revision: str | None = None
    draft_load_format: str | None = None
    """The draft model's load format, or None if it is that of the target model."""
    serves_lora: bool = False
    layer_partition: str | None = None
    """The number of layers in each pipeline stage ("16,15,15,15"), if the operator has set it."""
    started_ns: int | None = None
    """A wall-clock time before the engine read its weights."""
    context_layout: str | None = None
    """How context-parallel ranks divide the KV, if the operator has set it."""
    arguments: Mapping[str, Any] = field(default_factory=dict)
    """The server arguments that were given and differ from their defaults."""
    environment: Mapping[str, str] = field(default_factory=dict, repr=False)
    head_replicas: int = 1
    """The number of neighbouring ranks that certainly hold the same KV head in every layer."""

    def on_host(self, replicas: int) -> int:
        """Returns how many of `replicas` neighbouring ranks run on one host."""
        ranks = self.arguments.get("tp_size", replicas) * self.arguments.get("pp_size", 1)
        return int(max(1, min(replicas, ranks // self.arguments.get("nnodes", 1))))

    @property
    def fields(self) -> Fields:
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
    """The engine's name for its current weights, which can change while it runs."""

    model_path: str | None
    version: str | None


def name_of_weights(
    engine: Engine, model_name: str | None, settings: SglangSettings
) -> Callable[[], str]:
    """Returns a slow function that identifies the weights, including those of a draft model.

    `model_name` comes from the storage configuration, and is used if the engine reports no model
    path. See `weights_named` for the errors.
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
