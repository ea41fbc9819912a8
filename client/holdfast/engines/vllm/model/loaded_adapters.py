"""The LoRA adapters that a worker really loaded, by the digest of their files at that moment."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from holdfast.engines._identity.checkpoint import checkpoint_digest
from holdfast.engines._identity.file_watch import Stamp, stamp_of
from holdfast.engines.vllm.step import Adapter
from holdfast.errors import HoldfastError
from holdfast_kvstore.runtime.lru import LruCache

_PATHS_MAX = 16_384
_ADAPTERS_MAX = 16_384


class LoadedAdapters:
    """Remembers each adapter path's digest. A path that has held two different adapters is never
    trusted again. vLLM's prefix cache identifies adapters by name and path, so it mixes their
    blocks."""

    def __init__(self) -> None:
        self._known: LruCache[str, tuple[bytes | None, Stamp | None]] = LruCache(_PATHS_MAX)

    @contextmanager
    def loading(self, path: str) -> Iterator[None]:
        """Wraps the engine's read of the adapter in `path`, and records the files' digest."""
        place = Path(path)
        before = stamp_of(place)
        yield
        digest, stamp = self._known.peek(path) or (None, None)
        if stamp is None or stamp != before:
            try:
                digest = bytes.fromhex(checkpoint_digest(place))
            except (HoldfastError, OSError, ValueError):
                digest = None
        self._note(path, digest if stamp_of(place) == before else None, before)

    def agrees(self, adapter: Adapter | None) -> bool:
        """Returns whether `adapter` has the digest of the adapter that this worker loaded. If none
        was loaded yet, the digest is recorded, and the later load must match it."""
        if adapter is None:
            return True
        if (known := self._known.get(adapter.path)) is None:
            self._note(adapter.path, adapter.digest, None)
        return known is None or known[0] == adapter.digest

    def _note(self, path: str, digest: bytes | None, stamp: Stamp | None) -> None:
        former, _ = self._known.peek(path) or (digest, None)
        self._known.put(path, (digest if digest == former else None, stamp))


class AdapterPins:
    """Keeps a LoRA adapter in a worker's memory for the requests whose KV was loaded for it.

    vLLM reads an adapter in the first step that needs it, and again after evicting it. Both reads
    can come after the KV was loaded, when the files may have been overwritten. vLLM knows an
    adapter by its number alone; block hashes know it by name and path.

    `Any` stands for vLLM's LoRARequest, LoRAModel and WorkerLoRAManager.
    """

    def __init__(self, manager: Any) -> None:
        """`manager` is the worker's LoRA manager, patched to call `pinned` and `was_read`."""
        self._manager = manager
        self._paths: LruCache[int, str | None] = LruCache(_ADAPTERS_MAX)
        self._models: dict[int, Any] = {}
        self._requests: dict[str, int] = {}

    def pin(self, request: str, lora: Any) -> None:
        """Holds the adapter until `request` is released, reading it now if the worker does not
        have it. Raises what vLLM raises for an adapter that it cannot read."""
        model = self._manager._adapter_manager.get_adapter(lora.lora_int_id)
        if model is None:
            model = self._manager._load_adapter(lora)
        self._models[lora.lora_int_id] = model
        self._requests[request] = lora.lora_int_id

    def release(self, requests: Iterable[str]) -> None:
        for request in requests:
            number = self._requests.pop(request, None)
            if number is not None and number not in self._requests.values():
                self._models.pop(number, None)

    def pinned(self, lora: Any) -> Any:
        """Returns the pinned LoRAModel that vLLM should use instead of the files, or None."""
        if lora.load_inplace or not self.is_from_path(lora):
            return None
        return self._models.get(lora.lora_int_id)

    def was_read(self, lora: Any, model: Any, *, from_files: bool) -> None:
        """Records that vLLM has read `model` for the request `lora`."""
        self._paths.put(lora.lora_int_id, lora.lora_path if from_files else None)
        if lora.lora_int_id in self._models:
            self._models[lora.lora_int_id] = model

    def was_unloaded(self, number: int) -> None:
        """Unpins an adapter that the operator has unloaded, so that its files are read again."""
        self._models.pop(number, None)

    def all_were_unloaded(self) -> None:
        """Unpins all adapters after vLLM has unloaded them, as when the base weights change."""
        self._models.clear()

    def is_from_path(self, lora: Any) -> bool:
        """Whether the adapter with the number of `lora` was read from the path of `lora`."""
        return bool(self._paths.peek(lora.lora_int_id) == lora.lora_path)
