"""Observes vLLM's reads of LoRA adapters; vLLM has no hook for that."""

from __future__ import annotations

from copy import deepcopy
from typing import Any
from weakref import WeakSet

from vllm.lora.request import LoRARequest

from holdfast.engines.vllm.model.loaded_adapters import AdapterPins, LoadedAdapters


def watch_adapters(manager: Any, adapters: LoadedAdapters) -> AdapterPins:
    """Tells `adapters` of every adapter that `manager`, a WorkerLoRAManager, reads from now on.
    Returns the pins that it obeys."""
    pins = AdapterPins(manager)
    read, unload = manager._load_adapter, manager.remove_adapter
    unload_all = manager.remove_all_adapters

    def observed_read(lora_request: Any) -> Any:
        model = pins.pinned(lora_request)
        if model is None:
            with adapters.loading(lora_request.lora_path):
                # The tensors may map the file, and would change if it were overwritten in place.
                model = deepcopy(read(lora_request))
            # Subclasses carry the tensors themselves, whatever lies at their path.
            pins.was_read(lora_request, model, from_files=type(lora_request) is LoRARequest)
        return model

    def observed_unload(adapter_id: int) -> Any:
        pins.was_unloaded(adapter_id)
        return unload(adapter_id)

    def observed_unload_all() -> Any:
        pins.all_were_unloaded()
        return unload_all()

    manager._load_adapter, manager.remove_adapter = observed_read, observed_unload
    manager.remove_all_adapters = observed_unload_all
    _pack_once(manager._adapter_manager)
    return pins


def _pack_once(models: Any) -> None:
    """vLLM repacks an adapter in place when it is added. A pinned one may be added again."""
    pack = models._create_merged_loras_inplace
    packed: WeakSet[Any] = WeakSet()

    def pack_new(lora_model: Any) -> None:
        if lora_model not in packed:
            pack(lora_model)
            packed.add(lora_model)

    models._create_merged_loras_inplace = pack_new
