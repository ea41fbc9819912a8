"""Reads one version of an index: its vectors, lookups and listings.

A row's address is the id of its fragment times 2**32, plus its offset there. Keys and filterable
metadata are cached by fragment, and vectors by block, so a warm search reads nothing from storage.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Callable, Hashable, Iterator, Sequence
from functools import cached_property
from typing import Any, TypeVar

import lance
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from holdfast._vectors.cache import CACHE
from holdfast._vectors.filters import ATTRIBUTE, Filter, Mask, attributes_of, is_rounded, values_of
from holdfast._vectors.mount import UNCACHED_BYTES, Mount
from holdfast._vectors.text import COLUMN, columns_of
from holdfast._vectors.values import Vector, VectorIndexInfo, to_json
from holdfast.errors import Corrupt

INDEX_NAME = "vector"
FRAGMENT_ROWS_MAX = 1 << 17
METRICS = {"cosine": "cosine", "euclidean": "l2"}
_BLOCK_BYTES = 2 * UNCACHED_BYTES
_BLOCKS_PER_READ = 64
_PARSED_ROWS = 1024
_CACHED_METADATA_BYTES_MAX = 16 << 20
Value = TypeVar("Value")
Addresses = NDArray[np.int64]


def schema_of(info: VectorIndexInfo) -> pa.Schema:
    """Returns the columns of a dataset, without those for text search."""
    vector, attributes = pa.list_(pa.float32(), info.dimension), pa.list_(ATTRIBUTE)
    return pa.schema(
        {"key": pa.string(), "vector": vector, "metadata": pa.string(), "attributes": attributes}
    )


def table_of(
    info: VectorIndexInfo, keys: list[str], matrix: NDArray[np.float32], metadata: list[Any]
) -> pa.Table:
    """Builds the Arrow table for validated keys, vectors and metadata."""
    vectors = pa.FixedSizeListArray.from_arrays(matrix.reshape(-1), info.dimension)
    attributes = [attributes_of(each, info.non_filterable) for each in metadata]
    return pa.table([keys, vectors, list(map(to_json, metadata)), attributes], schema_of(info))


def _matrix_of(vectors: pa.FixedSizeListArray) -> NDArray[np.float32]:
    return np.asarray(vectors.flatten()).reshape(len(vectors), -1)


class Fragment:
    """The rows of one data file, including the deleted ones. Implements `Rows`."""

    def __init__(self, mount: Mount, fragment: lance.LanceFragment) -> None:
        self.source, self.stored = fragment, fragment.metadata
        self._key = (mount.id, self.stored.files[0].path)
        self.id: int = self.stored.id
        self.size: int = self.stored.physical_rows
        self.count: int = self.stored.num_rows
        if self.size > 8 * FRAGMENT_ROWS_MAX:
            raise Corrupt(f"a fragment of {mount.directory} has too many rows: {self.size}")
        other_bytes = self.stored.files[0].file_size_bytes - 4 * self.size * mount.info.dimension
        self.has_small_metadata = other_bytes < _CACHED_METADATA_BYTES_MAX

    def column(self, name: str) -> pa.Array:
        return self._cached(("column", name), lambda: self._read(name))

    def live(self) -> Mask:
        if (deletions := self.stored.deletion_file) is None:
            return np.ones(self.size, np.bool_)

        def load() -> Mask:
            rows = self.source.to_table(columns=[], with_row_id=True)["_rowid"].to_numpy()
            mask = np.zeros(self.size, np.bool_)
            mask[rows.astype(np.uint32)] = True
            return mask

        return self._cached(("live", deletions.num_deleted_rows), load)

    def block_key(self, start: int, rows: int) -> Hashable:
        """Returns the cache key of a range of vectors. The key includes the number of deleted rows
        in the range, because Lance leaves those rows out of the block that is cached."""
        deleted = self.size > self.count and np.count_nonzero(~self.live()[start : start + rows])
        return self._key, ("vectors", start, int(deleted))

    def attribute(self, name: str) -> pa.RecordBatch:

        def load() -> pa.RecordBatch:
            values = values_of(self.column("attributes"), name)
            return values_of(self._parsed(name), name) if is_rounded(values) else values

        return self._cached(("attribute", name), load)

    def _parsed(self, name: str) -> pa.Array:
        """Derives the attributes of one key from the metadata's JSON, whose numbers are exact."""
        options = {"with_row_id": True, "include_deleted_rows": True, "batch_size": _PARSED_ROWS}
        parts = []
        for batch in self.source.scanner(columns=["metadata"], **options).to_batches():
            parsed = map(json.loads, batch["metadata"].to_pylist())
            lists = [attributes_of({name: it[name]}, ()) if name in it else [] for it in parsed]
            parts.append(pa.array(lists, pa.list_(ATTRIBUTE)))
        return pa.concat_arrays(parts)

    def key_hashes(self) -> NDArray[np.uint32]:
        """Returns the CRC-32 of each key, which assigns it to a part of a parallel listing."""

        def load() -> NDArray[np.uint32]:
            keys = self.column("key").cast(pa.binary()).to_pylist()
            return np.fromiter(map(zlib.crc32, keys), np.uint32)

        return self._cached(("hashes",), load)

    def _cached(self, name: tuple[object, ...], load: Callable[[], Value]) -> Value:
        return CACHE.load((self._key, name), load)

    def _read(self, name: str) -> pa.Array:
        table = self.source.to_table([name], with_row_id=True, include_deleted_rows=True)
        return table[name].combine_chunks()


class Version:
    """An immutable state of an index. Version 0 is that of an index without a dataset."""

    def __init__(self, mount: Mount, dataset: lance.LanceDataset | None) -> None:
        self.mount, self.dataset = mount, dataset
        self.number: int = 0 if dataset is None else dataset.version

    @cached_property
    def fragments(self) -> dict[int, Fragment]:
        """The fragments by id, ascending."""
        found = [] if self.dataset is None else self.dataset.get_fragments()
        return {each.fragment_id: Fragment(self.mount, each) for each in found}

    @cached_property
    def count(self) -> int:
        return sum(fragment.count for fragment in self.fragments.values())

    @cached_property
    def _described(self) -> dict[str, Any]:
        found = [] if self.dataset is None else self.dataset.describe_indices()
        return {index.name: index for index in found}

    @cached_property
    def indexes(self) -> list[Any]:
        """Lance's description of the IVF index, if there is one."""
        return [index for name, index in self._described.items() if name == INDEX_NAME]

    @cached_property
    def segments(self) -> list[Any]:
        """The parts of the IVF index, oldest first."""
        return [segment for index in self.indexes for segment in index.segments]

    @cached_property
    def unindexed(self) -> dict[int, int]:
        """The number of vectors in each fragment that the IVF index does not cover yet."""
        return self._outside(self.segments)

    def _outside(self, segments: list[Any]) -> dict[int, int]:
        indexed = [segment.fragment_ids for segment in segments]
        return {
            number: fragment.count
            for number, fragment in self.fragments.items()
            if not any(number in ids for ids in indexed)
        }

    @cached_property
    def text_columns(self) -> list[str]:
        """The columns for text search, which can lag behind the settings."""
        names = [] if self.dataset is None else self.dataset.schema.names
        return list(filter(COLUMN.fullmatch, names))

    @cached_property
    def text_segments(self) -> dict[str, list[Any]]:
        """The parts of the inverted index of each text column that has one."""
        described = self._described
        return {name: described[name].segments for name in self.text_columns if name in described}

    @cached_property
    def unindexed_texts(self) -> dict[str, int]:
        """The number of rows missing from each inverted index. Every search must scan them."""
        return {name: sum(self._outside(it).values()) for name, it in self.text_segments.items()}

    @cached_property
    def is_text_pending(self) -> bool:
        """Whether the dataset's text columns do not match the settings yet."""
        wanted = set(columns_of(self.mount.info).values())
        return self.number > 0 and not wanted == set(self.text_columns) == set(self.text_segments)

    @property
    def searchable_keys(self) -> list[str]:
        columns = columns_of(self.mount.info)
        return [key for key in columns if not self.count or columns[key] in self.text_segments]

    @property
    def partitions(self) -> int:
        return len(self.centroids) if self.segments else 0

    @property
    def centroids(self) -> NDArray[np.float32]:
        """The centers of the partitions. There must be an IVF index."""

        def load() -> NDArray[np.float32]:
            assert self.dataset is not None
            return _matrix_of(self.dataset.centroids(index_name=INDEX_NAME))

        return CACHE.load((self.mount.id, "centroids", self.segments[0].uuid), load)

    def find(self, keys: Sequence[str]) -> dict[str, int]:
        """Returns the addresses of those keys that exist."""
        wanted = pa.array(keys, pa.string())
        found: dict[str, int] = {}
        for fragment in self.fragments.values():
            column = fragment.column("key")
            rows = pc.indices_nonzero(pc.is_in(column, wanted)).to_numpy()
            if len(rows):
                rows = rows[fragment.live()[rows]]
                addresses = (rows + np.uint64(fragment.id << 32)).tolist()
                found.update(zip(column.take(rows).to_pylist(), addresses, strict=True))
        return found

    def matching(self, matches: Filter) -> dict[int, NDArray[np.intp]]:
        """Returns the offsets of the rows that match a filter, by fragment."""
        return {
            number: np.flatnonzero(matches(fragment) & fragment.live())
            for number, fragment in self.fragments.items()
        }

    def following(self, after: str, limit: int, segment: int, segments: int) -> list[int]:
        """Returns the addresses of the first `limit` keys after `after`, in byte order."""
        candidates: list[tuple[str, int]] = []
        for fragment in self.fragments.values():
            column = fragment.column("key")
            mask = fragment.live() & pc.greater(column, after).to_numpy(zero_copy_only=False)
            if segments > 1:
                mask &= fragment.key_hashes() % segments == segment
            if len(rows := np.flatnonzero(mask)):
                rows = rows[pc.bottom_k_unstable(column.take(rows), limit).to_numpy()]
                addresses = (rows + (fragment.id << 32)).tolist()
                candidates += zip(column.take(rows).to_pylist(), addresses, strict=True)
        return [address for _, address in sorted(candidates)[:limit]]

    def matrix(self, addresses: Addresses) -> NDArray[np.float32]:
        matrix = np.empty((len(addresses), self.mount.info.dimension), np.float32)
        rows = _BLOCK_BYTES // (4 * self.mount.info.dimension)
        missing: dict[tuple[int, int], list[int]] = {}
        for position, address in enumerate(addresses.tolist()):
            number, offset = address >> 32, address & 0xFFFF_FFFF
            start = offset - offset % rows
            if (block := CACHE.get(self.fragments[number].block_key(start, rows))) is None:
                missing.setdefault((number, start), []).append(position)
            else:
                matrix[position] = block[offset - start]
        starts = list(missing)
        for first in range(0, len(starts), _BLOCKS_PER_READ):
            part = starts[first : first + _BLOCKS_PER_READ]
            for each, block in zip(part, self._read_blocks(part, rows), strict=True):
                matrix[missing[each]] = block[(addresses[missing[each]] & 0xFFFF_FFFF) - each[1]]
        return matrix

    def _read_blocks(
        self, starts: list[tuple[int, int]], rows: int
    ) -> Iterator[NDArray[np.float32]]:
        """Caches and yields blocks of vectors, given their fragments and first offsets."""
        assert self.dataset is not None
        masks = [self.fragments[number].live()[start : start + rows] for number, start in starts]
        live = [
            np.flatnonzero(mask) + (number << 32) + start
            for (number, start), mask in zip(starts, masks, strict=True)
        ]
        taken = self.dataset._take_rows(np.concatenate(live).tolist(), ["vector"])
        rest = _matrix_of(taken["vector"].combine_chunks())
        for (number, start), mask in zip(starts, masks, strict=True):
            block = np.zeros((len(mask), rest.shape[1]), np.float32)
            block[mask], rest = np.split(rest, [np.count_nonzero(mask)])
            yield CACHE.load(self.fragments[number].block_key(start, rows), block.view)

    def vectors(
        self,
        addresses: list[int],
        with_data: bool,
        with_metadata: bool,
        distances: list[float] | None = None,
    ) -> list[Vector]:
        rows = [(self.fragments[address >> 32], address & 0xFFFF_FFFF) for address in addresses]
        if self.dataset is None or not rows:
            return []
        absent: list[Any] = [None] * len(rows)
        data = metadata = absent
        if with_data:
            data = list(self.matrix(np.array(addresses, np.int64)))
        if with_metadata:
            if all(fragment.has_small_metadata for fragment, _ in rows):
                texts = [fragment.column("metadata")[row].as_py() for fragment, row in rows]
            else:
                texts = self.dataset._take_rows(addresses, ["metadata"])["metadata"].to_pylist()
            metadata = list(map(json.loads, texts))
        keys = [fragment.column("key")[row].as_py() for fragment, row in rows]
        return [Vector(*it) for it in zip(keys, metadata, data, distances or absent, strict=True)]
