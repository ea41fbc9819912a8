"""The LoRA adapters that a worker really loaded, by the digest of their files at that moment."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from holdfast.engines._identity.checkpoint import checkpoint_digest
from holdfast.engines._identity.file_watch import Stamp, stamp_of
from holdfast.engines.vllm.step import Adapter
from holdfast.errors import HoldfastError
from holdfast_kvstore.runtime.lru import LruCache

_PATHS_MAX = 16_384


class LoadedAdapters:
    """A path that stood for two different adapters is never trusted again: vLLM's own prefix cache
    knows an adapter by name and path, and mixes the blocks of both."""

    def __init__(self) -> None:
        self._known: LruCache[str, tuple[bytes | None, Stamp | None]] = LruCache(_PATHS_MAX)

    @contextmanager
    def loading(self, path: str) -> Iterator[None]:
        """Encloses the engine's own read of the adapter in `path`."""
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
        """Whether blocks keyed by `adapter` belong to what this worker computes with. An adapter
        that was never read must have this digest once it is."""
        if adapter is None:
            return True
        if (known := self._known.get(adapter.path)) is None:
            self._note(adapter.path, adapter.digest, None)
        return known is None or known[0] == adapter.digest

    def _note(self, path: str, digest: bytes | None, stamp: Stamp | None) -> None:
        former, _ = self._known.peek(path) or (digest, None)
        self._known.put(path, (digest if digest == former else None, stamp))
