"""Seeded events of an AI service, and a model of the values that their rows must have."""

import json
import math
from decimal import Decimal

from pyiceberg import types as t

WORDS = ["tea", "Größe", "語", "😀", 'a "quote"', "back\\slash", "line\nbreak", "7", "[1]", "null"]


def _text(draw):
    return " ".join(draw.choices(WORDS, k=draw.randint(1, 4)))


def chat(draw, number):
    """A request and its reply, as OpenAI's API has them. Later ones use more of the API."""

    def later(since, share=0.3):
        return number >= since and draw.random() < share

    content = _text(draw)
    if later(40):
        image = {"type": "image_url", "image_url": {"url": "https://example.com/a.png"}}
        content = [{"type": "text", "text": content}, image]
    answer = {"role": "assistant", "content": _text(draw), "tool_calls": []}
    if later(80):
        call = {"name": "search", "arguments": json.dumps({"query": _text(draw)})}
        answer |= {"content": None, "tool_calls": [{"id": f"call_{number}", "function": call}]}
    return {
        "number": number,
        "model": draw.choice(["small", "large"]),
        "messages": [{"role": "user", "content": content}, answer],
        "temperature": 0.7 if later(20) else 1,
        "seed": 2**64 - 1 - number if later(100) else number,
        "stop": ["END", "###"] if later(120) else "END",
        "logit_bias": {str(draw.randrange(50_000)): -100 for _ in range(3 * later(30, 0.6))},
        "usage": {"total_tokens": draw.randrange(4000), "loss": math.nan if later(60) else 2},
        "rating": draw.randint(1, 5) if later(10, 0.8) else "n/a",
    }


def span(draw, number):
    """A span as OpenTelemetry's SDK for Python prints it."""
    attributes = {
        "gen_ai.request.model": "small",
        "gen_ai.usage.input_tokens": draw.randrange(4000),
        "http.status_code": draw.choice([200, 429, "timeout"][: 1 + number // 40]),
        f"gen_ai.prompt.{draw.randrange(1 + number * 2)}.content": _text(draw),
    }
    event = {"name": "exception", "attributes": {"exception.escaped": draw.random() < 0.5}}
    return {
        "number": number,
        "context": {"trace_id": f"0x{draw.getrandbits(128):032x}", "trace_state": "[]"},
        "parent_id": f"0x{draw.getrandbits(64):016x}" if number % 3 else None,
        "start_time_unix_nano": 1_800_000_000 * 10**9 + number,
        "attributes": attributes,
        "events": [event] * (number >= 70 and draw.randrange(3)),
        "links": [],
        "resource": {"attributes": {"service.name": "chat"}, "schema_url": ""},
    }


def change(draw, number):
    """Returns the key and the value of one of Debezium's records, and the row that it leaves."""
    key, operation = {"id": draw.randrange(60)}, draw.choice("cuuuud-")
    row = key | {
        "number": number,
        "balance": draw.randrange(100) + (number >= 50 and draw.choice([0, 0.25])),
        "profile": {"tier": draw.choice(["free", 2][: 1 + number // 90]), "name": _text(draw)},
    }
    after = row if operation in "cu" else None
    source = {"version": "3.3.0.Final", "connector": "postgresql", "ts_ms": number}
    envelope = {"before": None, "after": after, "source": source, "op": operation}
    return key, None if operation == "-" else envelope, after


def comparable(value):
    """Returns a JSON value that equals another only if both are the same, but for null fields."""
    if isinstance(value, dict):
        return {name: comparable(it) for name, it in value.items() if it is not None}
    if isinstance(value, list):
        return [comparable(it) for it in value]
    if isinstance(value, bool) or value != value:
        return ("literal", repr(value))
    return value


def values_of(table, rows):
    """Returns the JSON values that rows of a pyiceberg table stand for, as `comparable` does."""
    json_ids = table.properties.get("holdfast.json-fields", "").split(",")

    def value(cell, field):
        kind = field.field_type
        if cell is None:
            return None
        if str(field.field_id) in json_ids:
            return json.loads(cell)
        if isinstance(kind, t.StructType):
            cells = dict(zip((it.name for it in kind.fields), cell.values(), strict=True))
            return {it.name: value(cells[it.name], it) for it in kind.fields}
        if isinstance(kind, t.ListType):
            return [value(it, kind.element_field) for it in cell]
        if isinstance(kind, t.MapType):
            return {key: value(it, kind.value_field) for key, it in dict(cell).items()}
        return int(cell) if isinstance(cell, Decimal) and not kind.scale else cell

    def whole(row):
        cells = {it.name: value(row[it.name], it) for it in table.schema().fields}
        own = {name: it for name, it in cells.items() if not name.startswith("_record_")}
        return comparable(own | (cells.get("_record_extra") or {}))

    return [whole(row) for row in rows]
