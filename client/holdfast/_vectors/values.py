"""Vectors and the settings of an index, with the limits of Amazon S3 Vectors."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, field
from typing import Any

import numpy as np
from numpy.typing import NDArray

from holdfast.errors import Corrupt, InvalidArgument, NotFound, VersionSkew
from holdfast_kvstore.checks import check_integer, check_text

DIRECTORY = ".vectors/"
SETTINGS_FILE = "index.json"
NAME = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
LANGUAGES = {
    "de": "German",
    "en": "English",
    "es": "Spanish",
    "fr": "French",
    "it": "Italian",
    "ja": None,
    "ko": None,
    "nl": "Dutch",
    "pt": "Portuguese",
    "zh": None,
}
"""The languages of text search, with the names of Lance's stemmers."""
_FORMAT, _TEXT_FORMAT = 1, 2
"""The formats of the settings file. Earlier releases refuse the second, which text search needs."""
_QUERY_CHARACTERS_MAX = 1024
_METADATA_KEYS_MAX = 50
_METADATA_BYTES_MAX = 40 << 10
_FILTERABLE_BYTES_MAX = 2 << 10
_LENGTH_MAX = 1e18
"""The limit on a vector's norm, so that the squared norm fits in a float32."""

Primitive = str | bool | int | float


@dataclass(frozen=True, slots=True)
class Vector:
    """One entry of a vector index. Fields that the call did not ask for are None."""

    key: str
    metadata: dict[str, Any] | None = None
    data: NDArray[np.float32] | None = field(default=None, compare=False, repr=False)
    distance: float | None = None
    """The distance from the query: 1 minus the cosine, or the Euclidean distance."""
    score: float | None = None
    """Higher is better: the sum of `text_scores`, or the fused score of a hybrid search."""
    text_scores: dict[str, float] | None = None
    """The BM25 score for each metadata key whose text has matched."""


@dataclass(frozen=True, slots=True)
class VectorIndexInfo:
    """The settings of a vector index. Only `text_search` can change. Raises InvalidArgument."""

    dimension: int
    metric: str
    """The distance metric: "cosine" or "euclidean"."""
    non_filterable: tuple[str, ...]
    """The metadata keys that filters cannot use, and that may therefore be large."""
    created_at_ms: int
    text_search: Mapping[str, str | None] = field(default_factory=dict, hash=False)
    """The metadata keys that have text search, each with the code of its language or None."""

    def __post_init__(self) -> None:
        check_integer("dimension", self.dimension, 1, 4096)
        check_integer("created_at_ms", self.created_at_ms, 0, 2**63 - 1)
        if self.metric not in ("cosine", "euclidean"):
            raise InvalidArgument(f"the metric is {self.metric!r}, it must be cosine or euclidean")
        names = checked_texts("non-filterable metadata key", self.non_filterable, 63)
        check_integer("the number of non-filterable metadata keys", len(names), 0, 10)
        object.__setattr__(self, "non_filterable", tuple(dict.fromkeys(names)))
        object.__setattr__(self, "dimension", int(self.dimension))
        object.__setattr__(self, "text_search", checked_text_search(self.text_search))


def encode_settings(info: VectorIndexInfo, *, may_have_text: bool = False) -> bytes:
    """Returns the content of `SETTINGS_FILE`. Set `may_have_text` if text columns may remain."""
    fields = asdict(info)
    if not (has_text := info.text_search or may_have_text):
        del fields["text_search"]
    return json.dumps({"format": _TEXT_FORMAT if has_text else _FORMAT, **fields}).encode()


def decode_settings(path: str, content: bytes) -> VectorIndexInfo:
    """Parses `SETTINGS_FILE`. Raises Corrupt and VersionSkew."""
    try:
        fields = dict(json.loads(content))
        if (found := fields.pop("format")) not in (_FORMAT, _TEXT_FORMAT):
            raise VersionSkew(f"the format of {path}", str(_TEXT_FORMAT), str(found))
        return VectorIndexInfo(**fields)
    except (ValueError, TypeError, KeyError, RecursionError, InvalidArgument) as error:
        raise Corrupt(f"{path} does not hold the settings of a vector index: {error}") from None


def directory_of(name: object) -> str:
    """Returns the path of an index in its volume. Raises InvalidArgument."""
    if not (isinstance(name, str) and NAME.fullmatch(name)):
        raise InvalidArgument(
            f"the index name {name!r} must have 3 to 63 lower-case letters, digits, dots or "
            "hyphens, and start and end with a letter or digit"
        )
    return f"{DIRECTORY}{name}/"


def missing(volume: str, directory: str) -> NotFound:
    """Returns the error for an index that does not exist."""
    return NotFound(f"volume {volume!r} has no vector index {directory.split('/')[1]!r}")


def checked_texts(what: str, texts: Iterable[str], characters_max: int = 1024) -> list[str]:
    """Validates an iterable of keys, and returns it as a list. Raises InvalidArgument."""
    given: object = texts
    if isinstance(given, str | bytes | Mapping) or not isinstance(given, Iterable):
        raise InvalidArgument(f"expected a list of {what}s, not {type(texts).__name__}")
    texts = list(texts)
    for text in texts:
        check_text(f"a {what}", text)
        check_integer(f"the length of a {what}", len(text), 1, characters_max)
    return texts


def checked_text_search(languages: Any) -> dict[str, str | None]:
    """Returns the languages of searchable metadata keys. Raises InvalidArgument."""
    if not isinstance(languages, Mapping):
        raise InvalidArgument("text search needs a language or None for each key: {'text': 'en'}")
    checked_texts("searchable metadata key", list(languages), 63)
    check_integer("the number of searchable metadata keys", len(languages), 0, 10)
    for key, language in languages.items():
        if language not in (None, *LANGUAGES):
            raise InvalidArgument(
                f"the language of {key!r} is {language!r}: give none, or {', '.join(LANGUAGES)}"
            )
    return dict(languages)


def checked_query_texts(text: Any, info: VectorIndexInfo, ready: list[str]) -> dict[str, str]:
    """Returns the query for each metadata key that is to be searched. Raises InvalidArgument."""
    if not info.text_search:
        raise InvalidArgument(
            "the index has no text search: add it for a metadata key, with add_text_search or "
            "UpdateMetadataConfiguration"
        )
    texts = dict.fromkeys(ready or info.text_search, text) if isinstance(text, str) else text
    if not (isinstance(texts, Mapping) and texts):
        raise InvalidArgument("a query's text must be a string, or map metadata keys to strings")
    for key, query in texts.items():
        if key not in info.text_search:
            raise InvalidArgument(
                f"the metadata key {key!r} has no text search, only {list(info.text_search)} have"
            )
        check_text("a query's text", query)
        check_integer("the length of a query's text", len(query), 0, _QUERY_CHARACTERS_MAX)
    return dict(texts)


def checked_vectors(vectors: Any, info: VectorIndexInfo) -> NDArray[np.float32]:
    """Returns a matrix with one row for each vector. Raises InvalidArgument."""
    expected = f"each vector must be a list of {info.dimension} numbers, the index's dimension"
    try:
        matrix = np.asarray(vectors)
    except (ValueError, TypeError):
        raise InvalidArgument(f"the vectors differ in length or type: {expected}") from None
    if matrix.ndim != 2 or matrix.dtype.kind not in "fiu":
        raise InvalidArgument(f"{expected}, without NaN or infinity")
    if matrix.shape[1] != info.dimension:
        raise InvalidArgument(f"a vector has dimension {matrix.shape[1]}: {expected}")
    with np.errstate(all="ignore"):
        lengths = np.sqrt(np.square(matrix, dtype=np.float64).sum(axis=1))
    if (bad := ~(lengths < _LENGTH_MAX)).any():
        raise InvalidArgument(
            f"vector {bad.argmax()} contains NaN or infinity, or is longer than {_LENGTH_MAX:g}"
        )
    if info.metric == "cosine" and (bad := lengths < 1 / _LENGTH_MAX).any():
        raise InvalidArgument(f"vector {bad.argmax()} is zero, which has no cosine distance")
    return np.ascontiguousarray(matrix, np.float32)


def checked_primitive(what: str, value: Any) -> Primitive:
    """Returns a string, a boolean or a finite number. Raises InvalidArgument."""
    value = value.item() if isinstance(value, np.generic) else value
    if isinstance(value, str):
        check_text(what, value)
        return value
    if isinstance(value, int | float) and abs(value) <= sys.float_info.max:
        return value
    raise InvalidArgument(f"{what} must be a string, a boolean or a finite number")


def checked_metadata(key: str, metadata: Any, info: VectorIndexInfo) -> dict[str, Any]:
    """Returns the metadata of the vector `key` as plain values. Raises InvalidArgument."""
    what = f"the metadata of vector {key!r}"
    if metadata is None:
        return {}
    if not isinstance(metadata, Mapping) or len(metadata) > _METADATA_KEYS_MAX:
        raise InvalidArgument(f"{what} must be an object with at most {_METADATA_KEYS_MAX} keys")
    plain: dict[str, Any] = {}
    for name in checked_texts("metadata key", list(metadata), 63):
        value, where = metadata[name], f"{name!r} in {what}, or each item of its list,"
        if isinstance(value, list | tuple):
            plain[name] = [checked_primitive(where, item) for item in value]
        else:
            plain[name] = checked_primitive(where, value)
    if (size := len(to_json(plain).encode())) > _METADATA_BYTES_MAX:
        raise InvalidArgument(f"{what} has {size} bytes, the limit is {_METADATA_BYTES_MAX}")
    if size > _FILTERABLE_BYTES_MAX:
        filterable = {name: plain[name] for name in plain if name not in info.non_filterable}
        if len(to_json(filterable).encode()) > _FILTERABLE_BYTES_MAX:
            raise InvalidArgument(
                f"{what} has more than {_FILTERABLE_BYTES_MAX} filterable bytes: declare large "
                "keys as non-filterable when you create the index"
            )
    return plain


def to_json(metadata: dict[str, Any]) -> str:
    """Returns metadata as the compact JSON that is stored, and to which size limits apply."""
    return json.dumps(metadata, ensure_ascii=False, separators=(",", ":"))
