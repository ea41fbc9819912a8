"""Searches of vector indexes as tables."""

from __future__ import annotations

import json
from collections.abc import Sequence
from decimal import Decimal
from typing import Any

import pyarrow as pa

from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.sources.source import Bound, Source
from holdfast_gateways.sql.sources.system import Rows, row_source
from holdfast_gateways.sql.syntax.references import SEARCHES


def _schema_of(function: str) -> pa.Schema:
    measures = {"score": "text", "distance": "vector"}
    numbers = {it: pa.float64() for it in measures if measures[it] in SEARCHES[function]}
    return pa.schema({"key": pa.string(), **numbers, "metadata": pa.string()})


def unbound(scope: Scope, function: str) -> Source:
    """Returns an empty source with a search's schema, for a statement without its parameters."""
    return row_source(scope, _schema_of(function), lambda _: ())


def search(scope: Scope, function: str, arguments: Sequence[Any]) -> Source:
    """Returns the results of one of `SEARCHES`, best first."""
    names = SEARCHES[function]
    required = names[: names.index("top_k")]
    given = dict(zip(names, arguments, strict=False))
    given["vector"] = vector = _parsed(given.get("vector"))
    if isinstance(vector, list):  # A literal such as 0.5 is a decimal.
        vector = [float(it) if isinstance(it, Decimal) else it for it in vector]
    if len(arguments) > len(names) or any(given.get(name) is None for name in required):
        raise InvalidArgument(
            f"write {function}({', '.join(names).upper()}), where the arguments before TOP_K are "
            "required and not NULL"
        )
    top_k, condition = given.get("top_k"), _parsed(given.get("filter"))
    text, key = given.get("text"), given.get("metadata_key")
    if not (isinstance(text, str | None) and isinstance(key, str | None)):
        raise InvalidArgument(f"the TEXT and METADATA_KEY of {function} must be strings")
    options = {"text": text if key is None else {key: text}, "filter": condition}
    index = scope.cluster.vector_index(given["volume"], given["index"])

    def rows(bounds: Sequence[Bound]) -> Rows:
        for it in index.query(vector, 10 if top_k is None else top_k, **options):
            metadata = json.dumps(it.metadata, ensure_ascii=False)
            yield {"key": it.key, "score": it.score, "distance": it.distance, "metadata": metadata}

    return row_source(scope, _schema_of(function), rows)


def _parsed(value: Any) -> Any:
    try:
        return json.loads(value) if isinstance(value, str) else value
    except ValueError as error:
        raise InvalidArgument(f"a vector or filter given as text must be JSON: {error}") from None
