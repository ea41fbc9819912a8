"""Sends any request that kio has a schema for, from dictionaries and lists."""

from dataclasses import MISSING, fields, is_dataclass
from datetime import timedelta
from typing import get_args, get_origin, get_type_hints

from kio.index import load_request_schema

from holdfast_gateways.kafka.apis import APIS

BY_NAME = {api.name: api for api in APIS.values()}


def request_of(name, version, /, **values):
    """Ignores the values that the version lacks. A field without a default is empty or zero."""
    return _build(load_request_schema(BY_NAME[name].key, version), values)


def ask(wire, name, version, /, **values):
    return wire.call(request_of(name, version, **values))


def _build(kind, values):
    hints = get_type_hints(kind)

    def convert(hint, value):
        if not isinstance(value, list):
            return value
        inner = get_args(hint)[0]
        inner = inner if is_dataclass(inner) else (get_args(inner) or [inner])[0]
        return tuple(_build(inner, it) if isinstance(it, dict) else it for it in value)

    empty = {it.name: _empty(it, hints[it.name]) for it in fields(kind) if it.default is MISSING}
    return kind(**empty | {it: convert(hints[it], values[it]) for it in values if it in hints})


def _empty(field, hint):
    if get_origin(hint) is tuple:
        return ()
    if type(None) in get_args(hint):
        return None
    kind = field.metadata["kafka_type"]
    return (
        timedelta(0) if "time" in kind else {"string": "", "bytes": b"", "bool": False}.get(kind, 0)
    )
