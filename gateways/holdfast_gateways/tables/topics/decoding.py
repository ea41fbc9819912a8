"""Turns the values of records into JSON text, and for an upserted table also into actions."""

from __future__ import annotations

import time
from collections import Counter
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg import types as t

from holdfast.errors import HoldfastError
from holdfast_gateways.tables.topics import marks
from holdfast_gateways.tables.topics.changes import (
    MAY_BE_CHANGE,
    change_of,
    is_envelope,
    is_wrapped,
    parsed,
    text_of,
)
from holdfast_gateways.tables.topics.commits import WORK_S
from holdfast_gateways.tables.topics.registry import Registry
from holdfast_gateways.tables.topics.schemas import AvroReader, from_connect, type_of
from holdfast_kvstore.runtime.randomness import RANDOM

_TEXT_BYTES_MAX = 64 << 20
_NO_REGISTRY = "set the topic's table_schema_registry"
_NO_KEY = "the record has no key, which an upserted table needs"


class Decoded(NamedTuple):
    """What `decoded` returns. The arrays have one element for each record."""

    records: pa.Table
    """The first records, with the errors of what cannot be read. Changes have canonical keys."""
    texts: pa.Array
    """JSON text, or the value itself if it needs no decoding. Null if there is no row to parse."""
    types: list[t.StructType]
    """The types that the values' schemas give. Their field ids mean nothing."""
    actions: pa.Array | None
    """For changes, the action of each record, as `marks` defines them."""
    has_framed_keys: bool | None = None
    """Whether a key that starts with a zero byte has a frame. None until a row has a key."""


def decoded(
    records: pa.Table,
    registry: Registry | None,
    as_changes: bool,
    has_framed_keys: bool | None = None,
) -> Decoded:
    """Decodes as many records as its limits on time and memory allow, and at least one.

    Raises HoldfastError if the registry fails, so that the table waits.
    """
    values, errors = _array(records[marks.VALUE]), _array(records[marks.ERROR])
    if errors.null_count < len(errors):
        values = pc.if_else(errors.is_null(), values, None)
    # JSON has no zero byte, and it is faster to search all the bytes than to visit each value.
    is_text = np.frombuffer(values.buffers()[2], np.uint8).all()
    start = "\0" if registry else "\0\0"
    zeros = {} if is_text else _selected(values, pc.starts_with(values, start))
    frames = {
        at: (it[:5], it[5:]) for at, it in zeros.items() if registry or (it[5:] and any(it[:5]))
    }
    if not frames and not as_changes:
        return Decoded(records, values, [], None)
    decoder = _Decoder(registry, as_changes)
    decoder.look_up([frame for frame, _ in frames.values()])
    if as_changes:
        plain = _selected(values, pc.match_substring_regex(values, MAY_BE_CHANGE))
        frames = {at: (b"", it) for at, it in plain.items()} | frames
    actions = np.where(values.is_null(), marks.DELETE, marks.PUT).astype(np.int8)
    texts: dict[int, bytes | None] = {}
    reasons = _selected(errors, errors.is_valid())
    left_bytes, end_s = _TEXT_BYTES_MAX, time.monotonic() + WORK_S
    for at, (frame, data) in sorted(frames.items()):
        if texts and (left_bytes < 0 or time.monotonic() > end_s):
            records, values, errors, actions = (
                it[:at] for it in (records, values, errors, actions)
            )
            reasons = {number: it for number, it in reasons.items() if number < at}
            break
        try:
            actions[at], texts[at] = decoder.value(frame, data)
        except Exception as error:  # fastavro has no error class of its own for invalid input.
            texts[at], reasons[at] = None, _reason("value", error, frame)
        left_bytes -= len(texts[at] or b"")
    if as_changes:
        keys, failures, has_frames = decoder.keys(_array(records[marks.KEY]), has_framed_keys)
        records = _with(records, marks.KEY, keys)
        needs_key = np.isin(actions, (marks.PUT, marks.DELETE))
        for at, reason in (
            {at: it for at, it in failures.items() if needs_key[at]} | reasons
        ).items():
            actions[at], texts[at], reasons[at] = marks.KEEP, None, marks.UNAPPLIED + reason
        has_framed_keys = has_frames if marks.PUT in actions else has_framed_keys
    return Decoded(
        _with(records, marks.ERROR, _replaced(errors, reasons)),
        _replaced(values, texts),
        list(decoder.types.values()),
        pa.array(actions) if as_changes else None,
        has_framed_keys,
    )


class _Decoder:
    def __init__(self, registry: Registry | None, as_changes: bool) -> None:
        self._registry, self._as_changes = registry, as_changes
        self._readers: dict[bytes, AvroReader | str | None] = {b"": None}
        """For each frame, its reader, or None for JSON, or the reason why it has neither."""
        self._connect_types: dict[bytes, Any] = {}
        self.types: dict[int, t.StructType] = {}

    def look_up(self, frames: list[bytes]) -> None:
        """Fetches the most frequent schemas first, and equally frequent ones in random order,
        because the time for unknown ids is limited."""
        counts = Counter(frames)
        for frame in sorted(counts, key=lambda it: (-counts[it], RANDOM.random())):
            try:
                if frame not in self._readers:
                    self._readers[frame] = self._reader(frame)
            except HoldfastError:
                raise
            except Exception as error:
                self._readers[frame] = f"the schema cannot be used: {error}"

    def _reader(self, frame: bytes) -> AvroReader | str | None:
        if not self._registry:
            return _NO_REGISTRY
        if len(frame) < 5 or not 0 < int.from_bytes(frame) < 1 << 31:
            return "it starts with no valid schema id"
        schemas = self._registry.schemas(int.from_bytes(frame))
        if (kind := schemas[-1][0]) == "AVRO":
            return AvroReader([text for _, text in schemas])
        return None if kind == "JSON" else f"its format is {kind}, and only Avro and JSON are read"

    def _document(self, frame: bytes, data: bytes) -> tuple[Any, Any]:
        """Returns a document without its frame and wrappers, and its type if that is known."""
        if isinstance(reader := self._readers[frame], str):
            raise ValueError(reader)
        document = reader.read(data)["value"] if reader else parsed(data)
        kind = reader and _field_type(reader.type, "value")
        while self._as_changes and is_wrapped(document):
            schema, document, kind = document["schema"], document["payload"], None
            if schema:
                if (text := text_of(schema)) not in self._connect_types:
                    self._connect_types[text] = type_of(schema, {})
                document, kind = from_connect(document, schema), self._connect_types[text]
        return document, kind

    def value(self, frame: bytes, data: bytes) -> tuple[int, bytes | None]:
        """Returns a value's action and text, and notes its type."""
        if not frame and data.lstrip()[:1] != b"{":
            return marks.PUT, data
        if frame and not self._as_changes and self._readers[frame] is None and data[:1] == b"{":
            return marks.PUT, data
        (document, kind), action = self._document(frame, data), marks.PUT
        if self._as_changes and document is None:
            return marks.DELETE, None
        if not isinstance(document, dict) or isinstance(kind, t.MapType):
            if kind and id(kind) not in self.types:
                self.types[id(kind)] = t.StructType(t.NestedField(0, "value", kind))
            return action, text_of({"value": document})
        if self._as_changes:
            kind = _field_type(kind, "after") if is_envelope(document) else kind
            action, document = change_of(document)
        if action == marks.PUT and isinstance(kind, t.StructType):
            self.types[id(kind)] = kind
        return action, text_of(document) if action == marks.PUT else None

    def keys(
        self, keys: pa.Array, has_frames: bool | None
    ) -> tuple[pa.Array, dict[int, str], bool]:
        """Returns keys without frames and wrappers, why some are unusable, and `has_frames`.

        Any bytes can be a key, and a table must treat each the same way for good. So its first keys
        decide: they have frames if some start with a zero byte, and all of those can be read.
        """
        pattern = r'"payload"\s*:' + r"|^\x00" * (has_frames is not False)
        found = _selected(keys, pc.match_substring_regex(keys, pattern))
        frames = {it: b"" if it[0] or has_frames is False else it[:5] for it in found.values()}
        self.look_up(list(frames.values()))
        texts: dict[bytes, bytes | None] = {}
        reasons: dict[bytes, str] = {}
        for key, frame in frames.items():
            try:
                if frame or is_wrapped(parsed(key)):
                    document, _ = self._document(frame, key[len(frame) :])
                    texts[key] = None if document is None else text_of(document)
            except Exception as error:
                reasons |= {key: _reason("key", error, frame)} if frame else {}
        if has_frames is None and (reasons or not any(frames.values())):
            return self.keys(keys, has_frames=False)
        keys = _replaced(keys, {at: texts.get(it, it) for at, it in found.items()})
        failures = dict.fromkeys(_selected(keys, keys.is_null()), _NO_KEY)
        failures |= {at: reasons[it] for at, it in found.items() if it in reasons}
        return keys, failures, has_frames is not False


def _reason(part: str, error: Exception, frame: bytes) -> str:
    schema = f" with the schema id {int.from_bytes(frame)}" if frame else ""
    why = "it ends too early" if isinstance(error, EOFError) else str(error)
    return f"the {part} cannot be read{schema}: {why}"[:500].encode(errors="replace").decode()


def _field_type(kind: Any, name: str) -> Any:
    return next((it.field_type for it in getattr(kind, "fields", ()) if it.name == name), None)


def _array(column: pa.ChunkedArray) -> pa.Array:
    return column.chunk(0) if column.num_chunks == 1 else column.combine_chunks()


def _selected(array: pa.Array, mask: pa.Array) -> dict[int, Any]:
    rows = pc.indices_nonzero(mask)
    return dict(zip(rows.to_pylist(), array.take(rows).to_pylist(), strict=True))


def _replaced(array: pa.Array, changes: dict[int, Any]) -> pa.Array:
    mask = np.zeros(len(array), bool)
    mask[rows := sorted(changes)] = True
    return pc.replace_with_mask(array, mask, pa.array([changes[at] for at in rows], array.type))


def _with(records: pa.Table, name: str, column: pa.Array) -> pa.Table:
    return records.set_column(records.schema.get_field_index(name), records.field(name), column)
