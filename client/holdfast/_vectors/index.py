"""An open vector index."""

from __future__ import annotations

import builtins
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from holdfast._vectors import values
from holdfast._vectors.values import Vector, VectorIndexInfo, checked_texts
from holdfast.errors import AlreadyExists, InvalidArgument
from holdfast_kvstore.checks import check_integer, check_text

if TYPE_CHECKING:
    from holdfast._vectors.store import Store
    from holdfast._vectors.version import Version

_RESULTS_MAX = 1000


class VectorIndex:
    """Vectors with keys and metadata, in a volume. `Cluster.vector_index` returns it.

        index = cluster.vector_index("library", "books", create=True, dimension=3)
        index.put(["a", "b"], [[1, 0, 0], [0, 1, 0]], [{"year": 1999}, {"year": 2024}])
        index.query([1, 1, 0], top_k=5, filter={"year": {"$gte": 2020}})

    It is thread-safe. A put or delete is atomic and durable, and every later call of any client
    sees it. Concurrent ones share a commit. Calls raise the errors of `Volume`, and `Corrupt` for
    damaged files.
    """

    DIRECTORY = values.DIRECTORY
    """Where a volume keeps its indexes."""

    def __init__(self, store: Store, volume: str, name: str) -> None:
        self._store = store
        self.volume, self.name = volume, name

    def info(self) -> VectorIndexInfo:
        """Returns the settings. Raises NotFound if the index has been deleted."""
        return self._store.read(lambda version: _with_current_settings(version).mount.info)

    @property
    def dimension(self) -> int:
        """The length of every vector."""
        return self._store.info.dimension

    @property
    def metric(self) -> str:
        """The distance metric: "cosine" or "euclidean"."""
        return self._store.info.metric

    def count(self) -> int:
        """Returns the number of vectors."""
        return self._store.read(lambda version: version.count)

    def put(
        self,
        keys: Iterable[str],
        vectors: Any,
        metadata: Sequence[Mapping[str, Any] | None] | None = None,
    ) -> None:
        """Adds vectors, and replaces those that have the same keys. It stores all or none.

        Args:
            keys: Distinct texts of 1 to 1,024 characters.
            vectors: A matrix or a list of lists, with one row for each key.
            metadata: For each key, an object of strings, numbers, booleans and lists of these.
        """
        from holdfast._vectors.version import table_of

        keys = checked_texts("key", keys)
        given: object = [None] * len(keys) if metadata is None else metadata
        if len(set(keys)) < len(keys):
            raise InvalidArgument("a put must not contain duplicate keys")

        def rows_of(info: VectorIndexInfo) -> Any:
            matrix = values.checked_vectors(vectors, info)
            if not (isinstance(given, Sequence) and len(keys) == len(matrix) == len(given)):
                raise InvalidArgument("keys, vectors and metadata must be lists of the same length")
            pairs = zip(keys, given, strict=True)
            return table_of(
                info, keys, matrix, [values.checked_metadata(*it, info) for it in pairs]
            )

        if keys or len(vectors):
            self._store.write(keys, rows_of)

    def delete(self, keys: Iterable[str]) -> None:
        """Deletes vectors. Keys that do not exist are ignored."""
        self._store.write(checked_texts("key", keys), None)

    def delete_matching(self, filter: Mapping[str, Any]) -> int:  # noqa: A002
        """Deletes the vectors that match a filter, atomically, and returns their number.

            index.delete_matching({"path": "guide.md", "passage": {"$gte": 12}})

        Args:
            filter: Conditions on metadata, as for `query`. An empty one is an error.
        """
        return self._store.delete_matching(filter)

    def get(
        self, keys: Iterable[str], *, with_data: bool = True, with_metadata: bool = True
    ) -> builtins.list[Vector]:
        """Returns the vectors of those keys that exist, in the order of `keys`."""
        wanted = builtins.list(dict.fromkeys(checked_texts("key", keys)))

        def get(version: Version) -> builtins.list[Vector]:
            found = version.find(wanted)
            addresses = [found[key] for key in wanted if key in found]
            return version.vectors(addresses, with_data, with_metadata)

        return self._store.read(get)

    def query(
        self,
        vector: Any = None,
        top_k: int = 10,
        *,
        text: str | Mapping[str, str] | None = None,
        filter: Mapping[str, Any] | None = None,  # noqa: A002
        with_data: bool = False,
        with_metadata: bool = True,
    ) -> builtins.list[Vector]:
        """Returns the best matches of a vector, of a text, or of both, best first.

            index.query([1, 1, 0], text="desert planet", filter={"year": {"$lt": 2000}})

        A vector ranks by distance, approximately, and a text by BM25. With both, the two rankings
        are combined by reciprocal rank fusion.

        Args:
            vector: A list or an array of numbers.
            top_k: The most results, up to 1,000.
            text: Words, of which any may match, in up to 1,024 characters. A string searches all
                `searchable_keys`. A mapping has the words for each key to search.
            filter: Conditions on metadata, in the syntax of Amazon S3 Vectors. They are applied
                before the search.
            with_data, with_metadata: Whether the results have these fields.
        """
        from holdfast._vectors.filters import FilterParser
        from holdfast._vectors.ranking import hybrid_search, text_search
        from holdfast._vectors.search import Search

        check_integer("top_k", top_k, 1, _RESULTS_MAX)
        if vector is None and text is None:
            raise InvalidArgument("a query needs a vector, a text, or both")

        def query(version: Version) -> builtins.list[Vector]:
            info = version.mount.info
            checked = None if vector is None else values.checked_vectors([vector], info)[0]
            matches = (
                None if filter in (None, {}) else FilterParser(info.non_filterable).parse(filter)
            )
            if checked is not None and text is None:
                addresses, distances = Search(version, checked, int(top_k), matches).run()
                return version.vectors(addresses, with_data, with_metadata, distances)
            texts = values.checked_query_texts(text, info, version.searchable_keys)
            if checked is None:
                hits = text_search(version, texts, int(top_k), matches)
            else:
                hits = hybrid_search(version, checked, texts, int(top_k), matches)
            found = version.vectors([hit.address for hit in hits], with_data, with_metadata)
            return [
                replace(it, distance=hit.distance, score=hit.score, text_scores=hit.text_scores)
                for it, hit in zip(found, hits, strict=True)
            ]

        return self._store.read(query)

    def add_text_search(self, languages: Mapping[str, str | None]) -> None:
        """Makes the strings under metadata keys searchable, also in the vectors that exist.

            index.add_text_search({"text": "en", "product": None})

        If other work keeps the index busy, this is completed in the background: see
        `searchable_keys`. After an error that a retry cannot fix, such as QuotaExceeded, the new
        keys are removed again. Releases before 0.4.0 cannot open an index that has text search.

        Args:
            languages: For each key, the language by whose rules words are reduced to their stems,
                or None to match whole words: de, en, es, fr, it, ja, ko, nl, pt or zh.

        Raises:
            AlreadyExists: A key has text search in another language.
        """
        added = values.checked_text_search(languages)

        def add(present: Mapping[str, str | None]) -> dict[str, str | None]:
            for key, language in added.items():
                if present.get(key, language) != language:
                    raise AlreadyExists(
                        f"the metadata key {key!r} has text search with the language "
                        f"{present[key]!r}: remove that first"
                    )
            return {**present, **added}

        self._store.change_text_search(add)

    def remove_text_search(self, keys: Iterable[str]) -> None:
        """Ends text search on metadata keys, and ignores those without it. The metadata stays."""
        removed = checked_texts("searchable metadata key", keys, 63)
        self._store.change_text_search(
            lambda present: {key: present[key] for key in present if key not in removed}
        )

    def searchable_keys(self) -> builtins.list[str]:
        """Returns those metadata keys of `info().text_search` that are ready for queries."""
        return self._store.read(lambda version: _with_current_settings(version).searchable_keys)

    def list(self, *, with_data: bool = False, with_metadata: bool = True) -> Iterator[Vector]:
        """Yields all vectors in key order. A vector that exists throughout appears exactly once."""
        after = ""
        while page := self.list_page(after, with_data=with_data, with_metadata=with_metadata):
            yield from page
            after = page[-1].key

    def list_page(
        self,
        start_after: str = "",
        limit: int = _RESULTS_MAX,
        *,
        segment: int = 0,
        segments: int = 1,
        with_data: bool = False,
        with_metadata: bool = True,
    ) -> builtins.list[Vector]:
        """Returns the first `limit` vectors (at most 1,000) after the key `start_after`.

        For parallel listings, the keys are divided into up to 16 `segments`, numbered from 0.
        """
        check_text("start_after", start_after)
        check_integer("limit", limit, 1, _RESULTS_MAX)
        check_integer("the number of segments", segments, 1, 16)
        check_integer("the segment's index", segment, 0, segments - 1)
        return self._store.read(
            lambda version: version.vectors(
                version.following(start_after, limit, segment, segments), with_data, with_metadata
            )
        )

    def optimize(self) -> None:
        """Does the background work now: compacts, indexes and removes expired versions.

        It also quantizes an index that 0.2.0 has built.
        """
        self._store.optimize(fully=True)
        self._store.clean()

    def __repr__(self) -> str:
        return f"<VectorIndex {self.name!r} in {self.volume!r}>"


def _with_current_settings(version: Version) -> Version:
    """Returns `version`, or raises Expired if the index's settings have changed."""
    version.mount.check_files([])
    return version
