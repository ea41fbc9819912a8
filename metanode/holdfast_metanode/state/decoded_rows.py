"""A decoded copy of one table, for tables that are large and change a few rows at a time."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Generic, TypeVar

from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_metanode.state import tables
from holdfast_metanode.store.interface import Reader
from holdfast_proto import command_pb2 as records

_Value = TypeVar("_Value")


class DecodedRows(Generic[_Value]):
    """Decodes each row once. Comparing a row's bytes costs a small fraction of decoding it."""

    def __init__(self, table: bytes, decode: Callable[[bytes], _Value]) -> None:
        self._table = table
        self._decode = decode
        self._rows: dict[bytes, bytes] = {}
        self._values: dict[int, _Value] = {}

    def read(self, reader: Reader) -> Mapping[int, _Value]:
        """Returns the values by the number in their key. A result is never modified, and
        whatever has not changed, a value or the whole mapping, is the same object as before."""
        rows = dict(reader.scan(self._table))
        if rows != self._rows:
            known, values = self._rows, dict(self._values)
            for key in known.keys() - rows.keys():
                del values[tables.u32_of(key)]
            for key, data in rows.items():
                if known.get(key) != data:
                    values[tables.u32_of(key)] = self._decode(data)
            self._rows, self._values = rows, values
        return self._values


def decoded_spaces(convert: Callable[[SpaceSpec], _Value]) -> DecodedRows[_Value]:
    """Returns a copy of the table of spaces that keeps `convert(spec)` for each."""
    return DecodedRows(
        tables.SPACES,
        lambda data: convert(SpaceSpec.decode(records.SpaceRecord.FromString(data).spec)),
    )
