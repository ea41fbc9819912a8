"""Changes to pyiceberg in a gateway's processes."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import copy_context
from typing import Any

import numpy as np
import pyarrow as pa
import pyiceberg.avro.file
import pyiceberg.manifest
import pyiceberg.utils.concurrent
from pydantic import BaseModel
from pyiceberg.io.pyarrow import ArrowProjectionVisitor
from pyiceberg.table import Table, Transaction
from pyiceberg.table.metadata import TableMetadataCommonFields
from pyiceberg.table.update import TableRequirement, TableUpdate
from pyiceberg.transforms import TruncateTransform
from pyiceberg.types import IcebergType, ListType, MapType, StructType

from holdfast_gateways.tables.avro import CheckedDecoder

_LIST, _MAP = ArrowProjectionVisitor.list, ArrowProjectionVisitor.map
_STRUCT, _TRUNCATE = ArrowProjectionVisitor.struct, TruncateTransform.pyarrow_transform


def table_of(transaction: Transaction) -> Table:
    """Returns the table that a transaction changes."""
    return transaction._table


def staged_in(
    transaction: Transaction,
) -> tuple[tuple[TableUpdate, ...], tuple[TableRequirement, ...]]:
    """Returns what a transaction would commit."""
    return transaction._updates, transaction._requirements


class _ThreadsWithContext(ThreadPoolExecutor):
    """pyiceberg reads and writes files in threads, which must know the client's address."""

    def submit(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        return super().submit(copy_context().run, function, *args, **kwargs)


def correct_pyiceberg() -> None:
    """Applies all changes."""
    # pyiceberg caches manifests by location for the whole process, and tenants can share one.
    pyiceberg.manifest._manifest_cache._cache = None
    # With its decoder, a false length in a manifest would copy this process's memory into a table.
    vars(pyiceberg.avro.file)["new_decoder"] = CheckedDecoder
    vars(pyiceberg.utils.concurrent)["ThreadPoolExecutor"] = _ThreadsWithContext
    for owner, name, method in [
        (ArrowProjectionVisitor, "list", _list),
        (ArrowProjectionVisitor, "map", _map),
        (ArrowProjectionVisitor, "struct", _struct),
        (TruncateTransform, "pyarrow_transform", _truncate),
        (TableMetadataCommonFields, "__deepcopy__", _copy),
    ]:
        setattr(owner, name, method)


def _copy(self: TableMetadataCommonFields, memo: dict[int, Any] | None = None) -> Any:
    """Shares the immutable items of the history, which one append would copy some twenty times."""
    history = (self.snapshots, self.snapshot_log, self.metadata_log)
    return BaseModel.__deepcopy__(self, (memo or {}) | {id(it): [*it] for it in history})


def _list(self: ArrowProjectionVisitor, kind: ListType, array: Any, values: Any) -> Any:
    """pyiceberg makes a null list of structs empty, and matches deeper fields by their names."""
    is_list = isinstance(array, pa.ListArray | pa.LargeListArray)
    if not is_list or values is None or kind.element_type.is_primitive:
        return _LIST(self, kind, array, values)
    of = pa.large_list if isinstance(array, pa.LargeListArray) else pa.list_
    projected = of(self._construct_field(kind.element_field, values.type))
    return _with_nulls(type(array).from_arrays(array.offsets, values, projected), array)


def _map(self: ArrowProjectionVisitor, kind: MapType, array: Any, keys: Any, values: Any) -> Any:
    """pyiceberg has the same two faults with maps."""
    is_flat = kind.key_type.is_primitive and kind.value_type.is_primitive
    if not isinstance(array, pa.MapArray) or keys is None or values is None or is_flat:
        return _MAP(self, kind, array, keys, values)
    keys = self._cast_if_needed(kind.key_field, keys)
    values = self._cast_if_needed(kind.value_field, values)
    projected = pa.map_(
        self._construct_field(kind.key_field, keys.type),
        self._construct_field(kind.value_field, values.type),
    )
    return _with_nulls(pa.MapArray.from_arrays(array.offsets, keys, values, projected), array)


def _struct(self: ArrowProjectionVisitor, kind: StructType, array: Any, fields: Any) -> Any:
    """In a struct that a file lacks, pyiceberg makes required fields null, which Arrow refuses."""
    result = _STRUCT(self, kind, array, fields)
    missing = [
        at
        for at, it in enumerate(kind.fields)
        if fields[at] is None and it.field_type.is_struct and not it.initial_default
    ]
    if result is None or not missing:
        return result
    children = [result.field(at) for at in range(len(fields))]
    for at in missing:
        children[at] = _zeros(children[at].type, len(result), children[at].is_null())
    return pa.StructArray.from_arrays(children, fields=[*result.type], mask=result.is_null())


def _zeros(kind: pa.DataType, length: int, is_null: pa.Array | None = None) -> pa.Array:
    if pa.types.is_struct(kind):
        children = [_zeros(it.type, length) for it in kind]
        return pa.StructArray.from_arrays(children, fields=[*kind], mask=is_null)
    nulls = pa.nulls(length, kind)
    buffers = [None, *nulls.buffers()[1 : kind.num_buffers]]
    children = [nulls.values] if pa.types.is_nested(kind) else []
    return pa.Array.from_buffers(kind, length, buffers, children=children)


def _truncate(self: TruncateTransform[Any], source: IcebergType) -> Callable[[Any], Any]:
    """pyiceberg reads binary columns as large ones, and cannot truncate those."""
    truncate = _TRUNCATE(self, source)
    return lambda it: truncate(it.cast(pa.binary()) if it.type == pa.large_binary() else it)


def _with_nulls(array: pa.Array, original: pa.Array) -> pa.Array:
    if not original.null_count:
        return array
    is_null = original.is_null().to_numpy(zero_copy_only=False)
    return array.take(pa.array(np.arange(len(array)), mask=is_null))
