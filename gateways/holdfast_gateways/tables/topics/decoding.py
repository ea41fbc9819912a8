"""Turns the values of records into JSON text, and for an upserted table also into actions."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg import types as t

from holdfast.errors import FailedPrecondition, HoldfastError
from holdfast_gateways.tables.topics import marks
from holdfast_gateways.tables.topics.changes import (
    MAY_BE_CHANGE,
    change_of,
    is_envelope,
    is_wrapped,
    parsed,
    text_of,
)
from holdfast_gateways.tables.topics.registry import Registry
from holdfast_gateways.tables.topics.schemas import AvroReader, from_connect, type_of

_NO_REGISTRY = "the value has a schema id: set the topic's table_schema_registry"
_NO_REGISTRY_FOR_KEYS = "its keys and values have schema ids: set its table_schema_registry"
_NO_KEY = "the record has no key, which an upserted table needs"


class Decoded(NamedTuple):
    """What `decoded` returns. The arrays have one element for each record."""

    records: pa.Table
    """The input, with the errors of what cannot be read. For changes, the keys are canonical."""
    texts: pa.Array
    """JSON text, or the value itself if it needs no decoding. Null if there is no row to parse."""
    types: list[t.StructType]
    """The types that the values' schemas give. Their field ids mean nothing."""
    actions: pa.Array | None
    """For changes, the action of each record, as `marks` defines them."""


def decoded(records: pa.Table, registry: Registry | None, as_changes: bool) -> Decoded:
    """Decodes records. Raises HoldfastError if the registry fails, so that the table waits."""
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
    if as_changes and frames and not registry:
        keys = records[marks.KEY].take(list(frames))
        if pc.any(pc.starts_with(keys, "\0\0")).as_py():
            raise FailedPrecondition(_NO_REGISTRY_FOR_KEYS)
    if not frames and not as_changes:
        return Decoded(records, values, [], None)
    decoder, plain = _Decoder(registry, as_changes), {}
    decoder.look_up([frame for frame, _ in frames.values()])
    if as_changes:
        plain = _selected(values, pc.match_substring_regex(values, MAY_BE_CHANGE))
    is_tombstone = pc.and_(values.is_null(), errors.is_null()).to_numpy(zero_copy_only=False)
    actions = np.where(is_tombstone, marks.DELETE, marks.PUT).astype(np.int8)
    texts: dict[int, bytes | None] = {}
    reasons: dict[int, str] = {}
    for at, (frame, data) in ({at: (b"", it) for at, it in plain.items()} | frames).items():
        try:
            actions[at], texts[at] = decoder.value(frame, data)
        except Exception as error:  # fastavro has no error class of its own for invalid input.
            texts[at], reasons[at] = (
                None,
                _reason(error, frame) if registry or not frame else _NO_REGISTRY,
            )
    if as_changes:
        keys = decoder.keys(_array(records[marks.KEY]))
        records = _with(records, marks.KEY, keys)
        for at in _selected(keys, keys.is_null()):
            if actions[at] not in (marks.TRUNCATE, marks.SKIP):
                actions[at], texts[at] = marks.KEEP, None
                reasons[at] = errors[at].as_py() or _NO_KEY
    records = _with(records, marks.ERROR, _replaced(errors, reasons))
    types = list(decoder.types.values())
    return Decoded(
        records, _replaced(values, texts), types, pa.array(actions) if as_changes else None
    )


class _Decoder:
    def __init__(self, registry: Registry | None, as_changes: bool) -> None:
        self._registry, self._as_changes = registry, as_changes
        self._readers: dict[bytes, AvroReader | str | None] = {b"": None}
        """For each frame, its reader, or None for JSON, or the reason why it has neither."""
        self._connect_types: dict[bytes, Any] = {}
        self.types: dict[int, t.StructType] = {}

    def look_up(self, frames: list[bytes]) -> None:
        """Fetches the most frequent schemas first, because the time for unknown ids is limited."""
        for frame, _ in Counter(frames).most_common():
            try:
                if frame not in self._readers:
                    self._readers[frame] = self._reader(frame)
            except HoldfastError:
                raise
            except Exception as error:
                self._readers[frame] = f"the schema cannot be used: {error}"

    def _reader(self, frame: bytes) -> AvroReader | str | None:
        if not self._registry or len(frame) < 5 or not 0 < int.from_bytes(frame) < 1 << 31:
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

    def keys(self, keys: pa.Array) -> pa.Array:
        """Returns keys without frames and wrappers. Others stay, because any bytes can be a key."""
        found = _selected(keys, pc.match_substring_regex(keys, r'^\x00|"payload"\s*:'))
        frames = {it: b"" if it[0] else it[:5] for it in found.values()}
        self.look_up(list(frames.values()))
        texts = {}
        for key, frame in frames.items():
            with suppress(Exception):
                if frame or is_wrapped(parsed(key)):
                    document, _ = self._document(frame, key[len(frame) :])
                    texts[key] = None if document is None else text_of(document)
        return _replaced(keys, {at: texts.get(it, it) for at, it in found.items()})


def _reason(error: Exception, frame: bytes) -> str:
    schema = f" with the schema id {int.from_bytes(frame)}" if frame else ""
    why = "it ends too early" if isinstance(error, EOFError) else str(error)
    return f"the value cannot be read{schema}: {why}"[:500].encode(errors="replace").decode()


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
