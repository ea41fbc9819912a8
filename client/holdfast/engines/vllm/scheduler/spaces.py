"""The scheduler side's view of the spaces that hold the engine's KV shards."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from threading import Lock

from holdfast.engines._core.connection import Connection
from holdfast.engines._core.parts import part_suffixes
from holdfast.engines._core.space_handle import SpaceHandle
from holdfast.engines._identity.fingerprint import Fields, Fingerprint
from holdfast.engines.vllm.model.heads import KvShard
from holdfast.engines.vllm.scheduler.generation import Generation
from holdfast.engines.vllm.step import SpaceNames

_GATHERED_SOON_S = 2.0
"""Requests wait for the fingerprint only this long after startup, because it can take minutes, and
as long again for the name of the weights."""


class Spaces:
    """Opens the spaces of all KV shards once the slow fingerprint fields are computed."""

    def __init__(self, connection: Connection, generation: Generation) -> None:
        self.generation = generation
        self._connection = connection
        self._lock = Lock()
        self._shards: dict[str, KvShard] = {}
        self._existing: set[str] = set()
        self._handles: dict[int, list[SpaceHandle]] = {}
        self._untold: SpaceNames | None = None
        self._gathered_soon_until = 0.0

    def gather(self, shards: Sequence[KvShard], fields: Callable[[], Fields]) -> None:
        """Records all workers' KV shards, and computes `fields` on a background thread."""
        if self.is_gathered:
            return  # The engine repeats its handshake each time that it wakes.
        self._shards = {shard.identity: shard for shard in shards}
        self._gathered_soon_until = time.monotonic() + _GATHERED_SOON_S

        def find() -> Fields:
            found = fields()
            if any(shard.cut for shard in shards):
                self._existing = self._connection.existing_spaces()
            self._gathered_soon_until = time.monotonic() + _GATHERED_SOON_S
            return found

        self.generation.open(find, self._known)

    @property
    def is_gathered(self) -> bool:
        return bool(self._shards)

    def handles(self) -> dict[int, list[SpaceHandle]]:
        """Returns the handle of each KV shard by group, or {} until the fingerprint is known."""
        with self._lock:
            return self._handles

    def locate(
        self, group: int, keys: Sequence[bytes]
    ) -> Iterator[tuple[SpaceHandle, list[bytes]]]:
        """Yields each KV shard's handle with the keys of the blocks' parts, in prefix order."""
        for handle in self.handles().get(group, ()):
            suffixes = part_suffixes(handle.parts)
            yield handle, [key + suffix for key in keys for suffix in suffixes]

    @property
    def opening(self) -> bool:
        """Whether a space is about to open: lookups are not possible yet and will soon be."""
        handles = [handle for handles in self.handles().values() for handle in handles]
        if not handles:
            return time.monotonic() < self._gathered_soon_until
        unsettled = any(not handle.ready and handle.refused is None for handle in handles)
        return unsettled and not self._connection.breaker.failing

    def block_bytes(self, group: int) -> int:
        """Returns the size of one block of `group`, summed over all KV shards."""
        return sum(shard.block_bytes for shard in self._shards.values() if shard.group == group)

    def take_untold(self) -> SpaceNames | None:
        """Returns the spaces that the workers must open, once. Otherwise it returns None."""
        with self._lock:
            untold, self._untold = self._untold, None
            return untold

    def _known(self, fields: Fields | None) -> None:
        if fields is None:
            self._gathered_soon_until = 0.0
            return
        names: dict[str, tuple[str, Fingerprint]] = {}
        handles: dict[int, list[SpaceHandle]] = {}
        for shard in (it for whole in self._shards.values() for it in self._stored(whole, fields)):
            fingerprint = Fingerprint({**fields, **shard.fields})
            names[shard.identity] = shard.label, fingerprint
            handle = self._connection.open(shard.label, fingerprint, shard.block_bytes, shard.parts)
            handles.setdefault(shard.group, []).append(handle)
        with self._lock:
            # Set both at once, so that workers learn of a space in the first step that uses it.
            self._handles, self._untold = handles, names

    def _stored(self, whole: KvShard, fields: Fields) -> Sequence[KvShard]:
        """Returns the KV shards under which `whole` is stored: its parts, or itself. Releases up to
        0.3 stored large blocks whole, and their existing spaces stay in use."""

        def exists(shard: KvShard) -> bool:
            fingerprint = Fingerprint({**fields, **shard.fields})
            name = fingerprint.space_name(self._connection.settings.space, shard.label)
            return name in self._existing

        is_cut = whole.cut and (exists(whole.cut[0]) or not exists(whole))
        return whole.cut if is_cut else (whole,)
