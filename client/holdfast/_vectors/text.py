"""The columns for text search: one for each searchable metadata key, with an inverted index.

The settings say which keys are searchable, and the dataset is updated to match later. A column's
name contains its key and language, so a writer can fill a version's columns without the settings.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from typing import Any
from unicodedata import normalize

import pyarrow as pa

from holdfast._vectors.manifests import TOKENIZER
from holdfast._vectors.values import LANGUAGES, VectorIndexInfo

COLUMN = re.compile(r"text_([a-z]+)_((?:[0-9a-f]{2})+)")
_WORD_BYTES_LIMIT = 128
_IGNORED_MARKS = re.compile(r"(?<=[\u03b1-\u03c9])[\u0300-\u036f]+|(?<=i)\u0307")
"""Matches Greek accents and the dot of the Turkish capital I. Lance removes only Latin accents."""


def columns_of(info: VectorIndexInfo) -> dict[str, str]:
    """Returns the name of the column, and of its index, for each searchable key."""
    return {
        key: f"text_{language or 'standard'}_{key.encode().hex()}"
        for key, language in info.text_search.items()
    }


def analyzer_of(column: str) -> dict[str, Any]:
    """Returns the options of a column's index. Stop words are kept, and BM25 discounts them."""
    stemmer = LANGUAGES.get(column.split("_")[1])
    stemming = {"stem": bool(stemmer), "language": stemmer or "English"}
    words = {"base_tokenizer": TOKENIZER, "max_token_length": _WORD_BYTES_LIMIT}
    return {"remove_stop_words": False, **words, **stemming}


def folded(text: str) -> str:
    """Returns a text or a query in NFKC, with its case folded. Stored columns depend on this."""
    # Undo two effects of NFKC: it joins the trademark sign to a word, and splits a Thai vowel.
    decomposed = normalize("NFKD", text.replace("\u2122", " ")).casefold()
    composed = normalize("NFKC", _IGNORED_MARKS.sub("", decomposed))
    return composed.replace("\u0e4d\u0e32", "\u0e33")


def texts_of(metadata: pa.Array | pa.ChunkedArray, columns: Sequence[str]) -> pa.RecordBatch:
    """Extracts the text columns `columns` from the JSON metadata of each row."""
    objects = list(map(json.loads, metadata.to_pylist()))
    keys = [bytes.fromhex(column.split("_")[2]).decode(errors="replace") for column in columns]
    texts = [pa.array([_text_of(it.get(key)) for it in objects], pa.string()) for key in keys]
    return pa.record_batch(texts, list(columns))


def _text_of(value: object) -> str | None:
    items = value if isinstance(value, list) else [value]
    return folded("\n".join(item for item in items if isinstance(item, str))) or None
