"""The methods of `Cluster` that open, create, list and delete vector indexes."""

from __future__ import annotations

import os
import time
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict
from functools import partial
from importlib.util import find_spec
from threading import Lock
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from holdfast._vectors import values
from holdfast._vectors.index import VectorIndex
from holdfast._vectors.values import SETTINGS_FILE, VectorIndexInfo
from holdfast._volumes.volume import Volume
from holdfast.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound
from holdfast_kvstore.checks import check_text
from holdfast_kvstore.existing import check_same, differs
from holdfast_kvstore.runtime.lru import LruCache

if TYPE_CHECKING:
    from holdfast._vectors.store import Store

_RECENT_MAX = 64


class VectorIndexes(ABC):
    """The vector index methods of `Cluster`. Each `Cluster` has its own open indexes, so access
    keys never share them."""

    def __init__(self) -> None:
        self._index_stores: WeakValueDictionary[tuple[str, str], Store] = WeakValueDictionary()
        self._recent_indexes: LruCache[Store, None] = LruCache(_RECENT_MAX)
        """Keeps recently used indexes and their caches alive after their `VectorIndex` is gone."""
        self._indexes_lock = Lock()

    @abstractmethod
    def volume(self, name: str, *, create: bool = False) -> Volume:
        """Opens a volume."""

    def vector_index(
        self,
        volume: str,
        name: str,
        *,
        create: bool = False,
        exist_ok: bool = True,
        dimension: int | None = None,
        metric: str | None = None,
        non_filterable: Sequence[str] | None = None,
        text_search: Mapping[str, str | None] | None = None,
    ) -> VectorIndex:
        """Opens a vector index, or creates it. It needs the extra `vectors`.

            index = cluster.vector_index("library", "books", create=True, dimension=384)

        A setting that is None accepts whatever an existing index has.

        Args:
            volume: `volume`, or `volume@snapshot` for a read-only view.
            name: 3 to 63 lower-case letters, digits, dots or hyphens.
            create: Whether to create the index, and its volume, if they do not exist.
            exist_ok: With `create`: whether to open an index that exists.
            dimension: The length of every vector, up to 4,096. Creating an index needs it.
            metric: "cosine" (the default for a new index) or "euclidean".
            non_filterable: Up to 10 metadata keys that filters cannot use, such as a long text.
            text_search: Up to 10 metadata keys to search by text, as in
                `VectorIndex.add_text_search`.

        Raises:
            NotFound: It does not exist, and `create` is false.
            AlreadyExists: It exists, and `exist_ok` is false.
            FailedPrecondition: It has other settings.
        """
        if non_filterable is not None:
            non_filterable = values.checked_texts("non-filterable metadata key", non_filterable)
        if text_search is not None:
            text_search = values.checked_text_search(text_search)
        given = {
            "dimension": dimension,
            "metric": metric,
            "non_filterable": non_filterable,
            "text_search": text_search,
        }
        wanted: dict[str, Any] = {key: value for key, value in given.items() if value is not None}
        index = VectorIndex(store := self._index_store(volume, name), volume, name)
        # Only `text_search` can change, so cached settings suffice unless it must be compared.
        cached = partial(store.read, lambda version: version.mount.info)
        read_info = cached if text_search is None else index.info
        if create and not exist_ok:
            self._create_index(volume, name, wanted)
        try:
            info = read_info()
        except NotFound:
            if not create:
                raise
            with suppress(AlreadyExists):
                self._create_index(volume, name, wanted)
            info = read_info()
        stored = asdict(info) | {"non_filterable": sorted(info.non_filterable)}
        if non_filterable is not None:
            wanted["non_filterable"] = sorted(set(non_filterable))
        check_same(stored, wanted, differs(f"index {name!r}", "use another name"))
        return index

    def _index_store(self, volume: str, name: str) -> Store:
        if not (find_spec("lance") and find_spec("pyarrow")):
            raise FailedPrecondition("vector indexes need Holdfast's extra `vectors`")
        os.environ.setdefault("LANCE_LOG", "error")  # Lance warns of every retried conflict.
        from holdfast._vectors.store import Store

        check_text("the name of a volume", volume)
        directory = values.directory_of(name)
        with self._indexes_lock:
            fresh = Store(partial(self.volume, volume), directory)
            store = self._index_stores.setdefault((volume, name), fresh)
            self._recent_indexes.put(store, None)
        return store

    def _create_index(self, volume_name: str, name: str, wanted: dict[str, Any]) -> None:
        if "dimension" not in wanted:
            raise InvalidArgument(f"creating vector index {name!r} needs its dimension")
        settings = {"metric": "cosine", "non_filterable": (), **wanted}
        info = VectorIndexInfo(**settings, created_at_ms=time.time_ns() // 1_000_000)
        try:
            volume = self.volume(volume_name)
        except NotFound:
            volume = self.volume(volume_name, create=True)
        path = values.directory_of(name) + SETTINGS_FILE
        with suppress(NotFound):  # Refuse a key that could create the index but not read it.
            volume.get(path, length=1)
        try:
            volume.put(path, values.encode_settings(info), if_absent=True)
        except AlreadyExists:
            raise AlreadyExists(f"volume {volume_name!r} has a vector index {name!r}") from None

    def vector_indexes(self, volume: str) -> dict[str, VectorIndexInfo]:
        """Returns the settings of each vector index of a volume, sorted by name."""
        opened = self.volume(volume)
        listed = (entry.path.split("/")[1] for entry in opened.list(values.DIRECTORY))
        names = sorted(set(filter(values.NAME.fullmatch, listed)))
        paths = [values.directory_of(name) + SETTINGS_FILE for name in names]
        contents = opened.batch.get(paths, bytes_max=64 << 20, return_exceptions=True)
        found = {}
        for name, path, content in zip(names, paths, contents, strict=True):
            if isinstance(content, bytes):
                found[name] = values.decode_settings(path, content)
            elif not isinstance(content, NotFound):
                raise content
        return found

    def delete_vector_index(self, volume: str, name: str) -> None:
        """Deletes a vector index with all its vectors, atomically. Raises NotFound."""
        directory, opened = values.directory_of(name), self.volume(volume)
        try:
            opened.delete(directory, recursive=True)
        except NotFound:
            raise values.missing(volume, directory) from None

    def _close_vector_indexes(self, wait_s: float) -> None:
        with self._indexes_lock:
            stores = list(self._index_stores.values())
            self._recent_indexes.clear()
        deadline_s = time.monotonic() + wait_s
        for store in stores:
            store.close(deadline_s)
