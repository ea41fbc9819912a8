"""Finds the row and the action in a change record: Debezium's envelopes and Connect's wrappers."""

from __future__ import annotations

import json
import secrets
from base64 import b64encode
from decimal import Decimal
from typing import Any
from uuid import UUID

from holdfast_gateways.tables.topics.marks import DELETE, PUT, SKIP, TRUNCATE

MAY_BE_CHANGE = r'"(op|payload|__deleted)"\s*:'
"""JSON text that does not match this is simply a row."""
_ACTIONS = {"c": PUT, "r": PUT, "u": PUT, "d": DELETE, "t": TRUNCATE, "m": SKIP}
_ENVELOPE = {"op", "before", "after", "source", "transaction", "message", "ts_ms", "ts_us", "ts_ns"}
_MARK = "__debezium_unavailable_value"
_BYTES, _UUID = _MARK.encode(), "b68a35a7-17ad-35b3-af2a-ae46edb4545a"
UNAVAILABLE_TEXTS = (_MARK, f'"{_MARK}"', b64encode(_BYTES).decode(), f'{{"{_MARK}":"{_MARK}"}}')
"""What Debezium sends for an unchanged large value of PostgreSQL: for text, also as JSON text, for
bytes without a schema, and for hstore."""
UNAVAILABLE = (
    *UNAVAILABLE_TEXTS,
    f"\\x{_BYTES.hex()}",
    *([it] for it in (_MARK, _BYTES, _UUID, UUID(_UUID), (_MARK, _MARK))),
    [*_BYTES],
)
"""These too, and its forms for arrays and maps, both in JSON and in Arrow."""
_RAW = secrets.token_hex(16)
"""Surrounds an exact number while it is a string, because `json` cannot write a Decimal."""
_ENCODER = json.JSONEncoder(
    ensure_ascii=False, separators=(",", ":"), default=lambda it: f"{_RAW}{it}{_RAW}"
)
_DECODER = json.JSONDecoder(parse_float=Decimal)


def parsed(text: bytes) -> Any:
    """Parses JSON without rounding a number."""
    return _DECODER.decode(text.decode())


def text_of(document: Any) -> bytes:
    """Returns the compact text of what `parsed` returns."""
    text = _ENCODER.encode(document).replace(f'"{_RAW}', "").replace(f'{_RAW}"', "")
    return text.encode(errors="backslashreplace")


def is_wrapped(document: Any) -> bool:
    """Returns whether Kafka Connect's JSON converter has written a document with its schema."""
    if not isinstance(document, dict) or document.keys() != {"schema", "payload"}:
        return False
    schema = document["schema"]
    is_schema = isinstance(schema, dict) and (
        "optional" in schema or schema.get("type") == "struct"
    )
    return schema is None or (is_schema and "type" in schema)


def is_envelope(document: dict[str, Any]) -> bool:
    """Returns whether a document has Debezium's `source`, or only the fields of an envelope."""
    if not isinstance(op := document.get("op"), str) or op not in _ACTIONS:
        return False
    source = it if isinstance(it := document.get("source"), dict) else {}
    rows = [isinstance(document[it], dict | None) for it in ("before", "after") if it in document]
    if document.keys() <= _ENVELOPE and ("connector" in source or (rows and all(rows))):
        return True
    return source.keys() >= {"connector", "version", "ts_ms"}


def change_of(document: dict[str, Any]) -> tuple[int, Any]:
    """Returns a document's action, and for PUT its row. Raises ValueError."""
    if not is_envelope(document):
        return (DELETE, None) if document.get("__deleted") in ("true", True) else (PUT, document)
    action, before, row = _ACTIONS[document["op"]], document.get("before"), document.get("after")
    if action != PUT:
        return action, None
    row = parsed(row.encode()) if isinstance(row, str) else row  # MongoDB's documents are text.
    if not isinstance(row, dict):
        raise ValueError("the change has no row in `after`: let the connector send whole rows")
    known = before.items() if isinstance(before, dict) else ()
    return PUT, row | {
        name: it for name, it in known if row.get(name) in UNAVAILABLE and it is not None
    }
