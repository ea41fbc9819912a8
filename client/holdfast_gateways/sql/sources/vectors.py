"""Searches of vector indexes as tables."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

import pyarrow as pa

from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.sources.source import Bound, Source
from holdfast_gateways.sql.sources.system import Rows, row_source

_NEIGHBORS = pa.schema(
    [("key", pa.string()), ("distance", pa.float64()), ("metadata", pa.string())]
)


def no_neighbors(scope: Scope) -> Source:
    """Stands for a search whose parameters are not bound yet."""
    return row_source(scope, _NEIGHBORS, lambda _: ())


def vector_search(scope: Scope, *arguments: Any) -> Source:
    """Returns the nearest vectors: `vector_search(volume, index, vector, top_k, filter)`."""
    if not 3 <= len(arguments) <= 5:
        raise InvalidArgument("write vector_search('VOLUME', 'INDEX', [1, 0], TOP_K, 'FILTER')")
    defaults: list[Any] = [None, None, None, 10, None]
    volume, name, vector, top_k, condition = list(arguments) + defaults[len(arguments) :]
    try:
        vector, condition = (
            json.loads(it) if isinstance(it, str) else it for it in (vector, condition)
        )
    except ValueError as error:
        raise InvalidArgument(f"a vector or filter given as text must be JSON: {error}") from None
    index = scope.cluster.vector_index(volume, name)

    def rows(bounds: Sequence[Bound]) -> Rows:
        for found in index.query(vector, top_k=top_k, filter=condition):
            metadata = json.dumps(found.metadata, ensure_ascii=False)
            yield {"key": found.key, "distance": found.distance, "metadata": metadata}

    return row_source(scope, _NEIGHBORS, rows)
