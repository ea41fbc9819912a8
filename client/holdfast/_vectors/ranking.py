"""Ranks vectors by the BM25 scores of their texts, alone or fused with the nearest vectors."""

from __future__ import annotations

from dataclasses import dataclass, field

import numpy as np
from lance.query import MatchQuery
from numpy.typing import NDArray

from holdfast._vectors.filters import Filter
from holdfast._vectors.search import Search, address_map
from holdfast._vectors.text import columns_of, folded
from holdfast._vectors.version import Addresses, Version
from holdfast.errors import FailedPrecondition

_FUSED_MIN = 100
"""A hybrid search takes at least this many results from each of its two rankings."""
_RANK_OFFSET = 60
"""The constant k of reciprocal rank fusion."""


@dataclass
class Hit:
    """One search result. See `Vector` for the meaning of the scores and the distance."""

    address: int
    score: float = 0.0
    distance: float | None = None
    text_scores: dict[str, float] = field(default_factory=dict)


def text_search(
    version: Version, texts: dict[str, str], top_k: int, matches: Filter | None
) -> list[Hit]:
    """Returns the rows with the highest sums of scores, given a query for each metadata key."""
    if building := [key for key in texts if key not in version.searchable_keys]:
        raise FailedPrecondition(
            f"text search on the metadata key {building[0]!r} is still being built: retry later"
        )
    if not version.count:
        return []
    allowed = None if matches is None else address_map(version.matching(matches))
    # With several keys, fetch all rows: the best sum may not be among any key's best scores.
    limit = top_k if len(texts) == 1 else version.count
    found = {key: _scores(version, key, text, limit, allowed) for key, text in texts.items()}
    addresses, scores = map(np.concatenate, zip(*found.values(), strict=True))
    distinct, positions = np.unique(addresses, return_inverse=True)
    sums = np.bincount(positions, scores)
    best = np.argsort(-sums, kind="stable")[:top_k]
    hits = {int(distinct[it]): Hit(int(distinct[it]), float(sums[it])) for it in best}
    for key, (addresses, scores) in found.items():
        for position in np.flatnonzero(np.isin(addresses, distinct[best])):
            hits[int(addresses[position])].text_scores[key] = float(scores[position])
    return list(hits.values())


def hybrid_search(
    version: Version,
    vector: NDArray[np.float32],
    texts: dict[str, str],
    top_k: int,
    matches: Filter | None,
) -> list[Hit]:
    """Returns the best rows by reciprocal rank fusion. In a tie, the match of the text wins."""
    depth = max(top_k, _FUSED_MIN)
    hits = {hit.address: hit for hit in text_search(version, texts, depth, matches)}
    for rank, hit in enumerate(hits.values(), 1):
        hit.score = 1 / (_RANK_OFFSET + rank)
    nearest = zip(*Search(version, vector, depth, matches).run(), strict=True)
    for rank, (address, distance) in enumerate(nearest, 1):
        hit = hits.setdefault(address, Hit(address))
        hit.score, hit.distance = hit.score + 1 / (_RANK_OFFSET + rank), distance
    return sorted(hits.values(), key=lambda hit: -hit.score)[:top_k]


def _scores(
    version: Version, key: str, text: str, limit: int, allowed: bytes | None
) -> tuple[Addresses, NDArray[np.float64]]:
    assert version.dataset is not None
    found = version.dataset.scanner(
        ["_score"],
        # Lance would parse a plain string, and take quotes for a phrase.
        full_text_query=MatchQuery(folded(text), columns_of(version.mount.info)[key]),
        limit=limit,
        with_row_id=True,
        prefilter=True,
        row_addr_allowlist=allowed,
    ).to_table()
    return np.asarray(found["_rowid"], np.int64), np.asarray(found["_score"], np.float64)
