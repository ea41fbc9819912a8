"""Finds the tensor-parallel ranks that hold the same KV head, in a model of vLLM or SGLang."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any


def replicas_by_layer(
    models: Iterable[Any], layers: Mapping[str, Any], size: int
) -> dict[str, int]:
    """Returns the number of ranks with the same KV head, for each layer where that is certain.

    `models` are torch modules, and `layers` are the attention layers by name. A layer is included
    if it has exactly one sibling `QKVParallelLinear`, which was built for all `size` ranks.
    """
    names = {id(layer): name for name, layer in layers.items()}
    found = {}
    for parent in (module for model in models for module in model.modules()):
        children = list(parent.children())
        attention = [names[id(child)] for child in children if id(child) in names]
        projections = [child for child in children if hasattr(child, "num_kv_head_replicas")]
        if len(attention) == len(projections) == 1:
            replicas = projections[0].num_kv_head_replicas
            if projections[0].total_num_kv_heads * replicas == size:
                found[attention[0]] = replicas
    return found
