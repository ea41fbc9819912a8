"""The adapter to pyiceberg: all patches, all uses of its private names, and their probes.

A release of pyiceberg can rename what is patched or overridden here, and the correction would then
stop working without an error. So each one has a probe, which checks the corrected behaviour.
"""

from __future__ import annotations

import io
import math
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import ContextVar, copy_context
from functools import cache
from typing import Any

import numpy as np
import pyarrow as pa
import pyiceberg.avro.file
import pyiceberg.io.pyarrow
import pyiceberg.utils.concurrent
import structlog
from pydantic import BaseModel
from pyiceberg import manifest as m
from pyiceberg.catalog import MetastoreCatalog, PropertiesUpdateSummary
from pyiceberg.expressions import AlwaysTrue, EqualTo
from pyiceberg.io import FileIO
from pyiceberg.io.pyarrow import ArrowProjectionVisitor, ArrowScan
from pyiceberg.partitioning import UNPARTITIONED_PARTITION_SPEC
from pyiceberg.schema import Schema, assign_fresh_schema_ids
from pyiceberg.table import (
    CommitTableResponse,
    FileScanTask,
    ManifestGroupPlanner,
    Table,
    Transaction,
)
from pyiceberg.table import update as u
from pyiceberg.table.metadata import TableMetadata, TableMetadataCommonFields, new_table_metadata
from pyiceberg.table.snapshots import MetadataLogEntry, Snapshot, SnapshotLogEntry
from pyiceberg.table.sorting import UNSORTED_SORT_ORDER
from pyiceberg.transforms import TruncateTransform
from pyiceberg.typedef import Properties, Record
from pyiceberg.types import BinaryType, IcebergType, ListType, MapType, StringType, StructType

from holdfast.errors import ConfigInvalid
from holdfast_gateways.tables.avro import CheckedDecoder

_LIST, _MAP = ArrowProjectionVisitor.list, ArrowProjectionVisitor.map
_STRUCT, _TRUNCATE = ArrowProjectionVisitor.struct, TruncateTransform.pyarrow_transform
_LOG = structlog.get_logger("gateway")

# ---------------------------------------------------------------------------- private names


def table_of(transaction: Transaction) -> Table:
    """Returns the table that a transaction changes."""
    return transaction._table


def staged_in(
    transaction: Transaction,
) -> tuple[tuple[u.TableUpdate, ...], tuple[u.TableRequirement, ...]]:
    """Returns the updates and the requirements that a transaction would commit."""
    return transaction._updates, transaction._requirements


def stage(transaction: Transaction, *updates: u.TableUpdate) -> None:
    """Adds updates to a transaction."""
    transaction._apply(updates)


def iceberg_schema(schema: Schema | pa.Schema) -> Schema:
    """Converts an Arrow schema. Its fields have no ids yet."""
    return MetastoreCatalog._convert_schema_if_needed(schema)


def version_of(metadata_location: str) -> int:
    """Returns the number in the name of a metadata file, or -1."""
    return MetastoreCatalog._parse_metadata_version(metadata_location)


def write_files(metadata: TableMetadata, rows: pa.Table, files: FileIO) -> list[m.DataFile]:
    """Stores rows as data files, and commits nothing."""
    return list(pyiceberg.io.pyarrow._dataframe_to_data_files(metadata, rows, files))


def deleted_positions(files: FileIO, task: FileScanTask) -> list[pa.ChunkedArray]:
    """Returns the rows of a data file that position deletes have removed."""
    return pyiceberg.io.pyarrow._read_all_delete_files(files, [task]).get(task.file.file_path, [])


def read_batches(
    scan: ArrowScan, file: m.DataFile, deleted: list[pa.ChunkedArray]
) -> Iterator[pa.RecordBatch]:
    """Streams a file's rows, except those in `deleted`. The public method would buffer them all."""
    deletes = {file.file_path: deleted} if deleted else {}
    return scan._record_batches_from_scan_tasks_and_deletes([FileScanTask(file)], deletes)


class BaseCatalog(MetastoreCatalog):
    """pyiceberg's base of catalogs that store the metadata themselves."""

    def changed_properties(
        self, current: Properties, removals: set[str] | None, updates: Properties
    ) -> tuple[PropertiesUpdateSummary, Properties]:
        """Returns a summary of the changes to a namespace's properties, and the new properties."""
        return self._get_updated_props_and_update_summary(current, removals, updates)

    @staticmethod
    def _delete_old_metadata(io: FileIO, base: TableMetadata, metadata: TableMetadata) -> None:
        """Does nothing, so that pyiceberg cannot delete any file that the metadata log names."""


class DeleteManifestWriter(m.ManifestWriterV2):
    """Writes a manifest of delete files. pyiceberg writes only those of data files."""

    def content(self) -> m.ManifestContent:
        return m.ManifestContent.DELETES

    @property
    def _meta(self) -> dict[str, str]:
        return super()._meta | {"content": "deletes"}


class Planner(ManifestGroupPlanner):
    """A planner that uses a file's bounds for strings and bytes only if the file has one row group.

    Arrow writes no bounds for a row group with a value above 4 KiB. pyiceberg then computes the
    file's bounds from the other row groups, so they can be wrong. The statistics in the Parquet
    footer are still used to prune such a file.
    """

    def _build_metrics_evaluator(self) -> Callable[[m.DataFile], bool]:
        may_match = super()._build_metrics_evaluator()
        fields = self.table_metadata.schema().fields
        texts = [it.field_id for it in fields if it.field_type in (StringType(), BinaryType())]

        def evaluate(file: m.DataFile) -> bool:
            if len(file.split_offsets or ()) == 1:
                return may_match(file)
            lower, upper = (
                {number: bound for number, bound in (it or {}).items() if number not in texts}
                for it in (file.lower_bounds, file.upper_bounds)
            )
            bare = m.DataFile.from_args(
                record_count=file.record_count, lower_bounds=lower, upper_bounds=upper
            )
            return may_match(bare)

        return evaluate


# ---------------------------------------------------------------------------- patches


class _ThreadsWithContext(ThreadPoolExecutor):
    """pyiceberg's pool of threads, made to inherit the context with the client's address."""

    def submit(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        return super().submit(copy_context().run, function, *args, **kwargs)


def correct_pyiceberg() -> None:
    """Applies all the patches to pyiceberg."""
    # Disable pyiceberg's process-wide cache of manifests. Its key is the location, and two tenants
    # can have different files at the same location.
    m._manifest_cache._cache = None
    # With pyiceberg's decoder, a false length in a manifest would leak this process's memory.
    vars(pyiceberg.avro.file)["new_decoder"] = CheckedDecoder
    vars(pyiceberg.utils.concurrent)["ThreadPoolExecutor"] = _ThreadsWithContext
    u._apply_table_update.register(u.RemoveSnapshotsUpdate, _remove_snapshots)
    for owner, name, method in [
        (ArrowProjectionVisitor, "list", _list),
        (ArrowProjectionVisitor, "map", _map),
        (ArrowProjectionVisitor, "struct", _struct),
        (TruncateTransform, "pyarrow_transform", _truncate),
        (TableMetadataCommonFields, "__deepcopy__", _copy),
    ]:
        setattr(owner, name, method)


def _remove_snapshots(update: Any, base: TableMetadata, context: Any) -> TableMetadata:
    context.add_update(update)
    return without_snapshots(base, set(update.snapshot_ids))


def without_snapshots(metadata: TableMetadata, ids: Collection[int]) -> TableMetadata:
    """Removes snapshots as Iceberg's Java library does. pyiceberg's version takes quadratic time.

    This version also differs from pyiceberg's in two ways. A snapshot keeps the id of its removed
    parent, which an incremental reader may need. And the snapshot log is cut after the last removed
    snapshot, because time travel would find the wrong snapshot in a log with gaps.
    """
    log = metadata.snapshot_log
    gap = max((at for at, it in enumerate(log) if it.snapshot_id in ids), default=-1)
    changes: dict[str, Any] = {
        name: [it for it in getattr(metadata, name) if it.snapshot_id not in ids]
        for name in ("snapshots", "statistics", "partition_statistics")
    }
    changes["refs"] = {name: it for name, it in metadata.refs.items() if it.snapshot_id not in ids}
    if metadata.current_snapshot_id in ids:
        changes["current_snapshot_id"] = None
    return metadata.model_copy(update=changes | {"snapshot_log": log[gap + 1 :]})


def _copy(self: TableMetadataCommonFields, memo: dict[int, Any] | None = None) -> Any:
    """Deep-copies metadata, but shares its immutable history. One append makes about 20 copies.

    Schemas and specs are shared too: another thread may fill their cached properties at any time,
    and a copy would then fail.
    """
    history = (self.snapshots, self.snapshot_log, self.metadata_log)
    shared = (*history, self.schemas, self.partition_specs)
    memo = (memo or {}) | {id(it): [*it] for it in shared}
    if (schema := getattr(self, "schema_", None)) is not None:  # Format 1 also has a single schema.
        memo[id(schema)] = schema
    return BaseModel.__deepcopy__(self, memo)


def _list(self: ArrowProjectionVisitor, kind: ListType, array: Any, values: Any) -> Any:
    """Projects a list by field ids, keeping nulls. pyiceberg uses names, and makes nulls empty."""
    is_list = isinstance(array, pa.ListArray | pa.LargeListArray)
    if not is_list or values is None or kind.element_type.is_primitive:
        return _LIST(self, kind, array, values)
    of = pa.large_list if isinstance(array, pa.LargeListArray) else pa.list_
    projected = of(self._construct_field(kind.element_field, values.type))
    return _with_nulls(type(array).from_arrays(array.offsets, values, projected), array)


def _map(self: ArrowProjectionVisitor, kind: MapType, array: Any, keys: Any, values: Any) -> Any:
    """Projects a map by field ids, keeping nulls. pyiceberg uses names, and makes nulls empty."""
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
    """Fills a missing struct's required fields with zeros. Arrow refuses pyiceberg's nulls."""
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
    """Lets the truncate transform take large binary, pyiceberg's type for binary columns."""
    truncate = _TRUNCATE(self, source)
    return lambda it: truncate(it.cast(pa.binary()) if it.type == pa.large_binary() else it)


def _with_nulls(array: pa.Array, original: pa.Array) -> pa.Array:
    if not original.null_count:
        return array
    is_null = original.is_null().to_numpy(zero_copy_only=False)
    return array.take(pa.array(np.arange(len(array)), mask=is_null))


# ---------------------------------------------------------------------------- probes


def failed_probes() -> list[str]:
    """Returns the names of the corrections that do not work. It uses no file and no network."""
    failed = []
    for name, probe in _PROBES.items():
        try:
            if not probe():
                failed.append(name)
        except Exception as error:
            _LOG.error("a probe of pyiceberg raised an error", probe=name, reason=repr(error))
            failed.append(name)
    return failed


@cache
def require_sound_pyiceberg() -> None:
    """Raises ConfigInvalid if a probe fails. Once all have passed, it does nothing."""
    if failed := failed_probes():
        raise ConfigInvalid(
            f"pyiceberg {pyiceberg.__version__} fails Holdfast's probes ({', '.join(failed)}), and "
            "could damage tables: install the version that the extra `tables` names"
        )


class _Memory:
    """An in-memory `FileIO` for the probes. It has one file, which the same object represents."""

    location, content = "memory", b""

    def __len__(self) -> int:
        return len(self.content)

    def __bool__(self) -> bool:
        return True

    def new_input(self, location: str) -> _Memory:
        return self

    new_output = new_input

    def open(self, seekable: bool = True) -> io.BytesIO:
        return io.BytesIO(self.content)

    def create(self, overwrite: bool = False) -> io.BytesIO:
        memory = self

        class Output(io.BytesIO):
            def write(self, data: Any) -> int:
                memory.content += bytes(data)
                return super().write(data)

        self.content = b""
        return Output()

    def delete(self, location: str) -> None:
        self.content = b""


def _memory() -> Any:
    return _Memory()


def _table(columns: pa.Schema, **properties: str) -> TableMetadata:
    layout = iceberg_schema(columns), UNPARTITIONED_PARTITION_SPEC, UNSORTED_SORT_ORDER
    return new_table_metadata(*layout, "memory", properties)


def _manifest(metadata: TableMetadata, files: FileIO, **facts: Any) -> m.ManifestFile:
    facts |= {"content": m.DataFileContent.DATA, "file_format": m.FileFormat.PARQUET}
    facts |= {"file_path": "", "partition": Record(), "record_count": 1, "file_size_in_bytes": 1}
    output = files.new_output("")
    with m.write_manifest(2, metadata.spec(), metadata.schema(), output, 1, "null") as writer:
        writer.add(m.ManifestEntry.from_args(data_file=m.DataFile.from_args(**facts)))
    return writer.to_manifest_file()


def _with_history() -> TableMetadata:
    ids = (1, 2, 3)
    snapshots = [{"snapshot-id": n, "parent-snapshot-id": n - 1, "manifest-list": ""} for n in ids]
    log = [{"snapshot-id": it, "timestamp-ms": it} for it in ids]
    history = {
        "snapshots": [*map(Snapshot.model_validate, snapshots)],
        "snapshot_log": [*map(SnapshotLogEntry.model_validate, log)],
    }
    return _table(pa.schema({"n": pa.int64()})).model_copy(update=history)


def _caches_no_manifests() -> bool:
    files, metadata = _memory(), _with_history()
    manifest = _manifest(metadata, files)
    with m.write_manifest_list(2, files, 1, None, 1, "null") as writer:
        writer.add_manifests([manifest])
    first, second = (metadata.snapshots[0].manifests(files)[0] for _ in range(2))
    return first is not second


def _checks_avro_lengths() -> bool:
    files = _memory()
    manifest = _manifest(_with_history(), files)
    files.content = files.content[:-17]  # Cuts off the sync marker and one byte of the block.
    try:
        manifest.fetch_manifest_entry(files)
    except ValueError as error:
        return "truncated or damaged" in str(error)
    return False


def _threads_get_the_context() -> bool:
    variable, context = ContextVar("probe", default=False), copy_context()
    context.run(variable.set, True)
    threads = pyiceberg.utils.concurrent.ExecutorFactory.get_or_create()
    return context.run(threads.submit, variable.get).result(60)


def _copies_share_the_history() -> bool:
    metadata = _with_history()
    copied = metadata.model_copy(deep=True).snapshots
    return copied is not metadata.snapshots and copied[0] is metadata.snapshots[0]


def _removes_snapshots_as_java_does() -> bool:
    update = u.RemoveSnapshotsUpdate.model_validate({"snapshot-ids": [2]})
    new = u.update_table_metadata(_with_history(), (update,))
    return [it.parent_snapshot_id for it in new.snapshots] == [0, 2] and len(new.snapshot_log) == 1


def _projected(rows: pa.RecordBatch, *absent: pa.Field) -> pa.RecordBatch:
    schema = assign_fresh_schema_ids(iceberg_schema(pa.schema([*rows.schema, *absent])))
    stored = schema.select(*rows.schema.names)
    return pyiceberg.io.pyarrow._to_requested_schema(schema, stored, rows)


def _keeps_null(kind: pa.DataType) -> bool:
    rows = pa.record_batch({"a": pa.array([None, []], kind)})
    return bool(_projected(rows)["a"].to_pylist() == [None, []])


def _fills_missing_structs() -> bool:
    absent = pa.field("s", pa.struct([pa.field("n", pa.int64(), nullable=False)]))
    column = _projected(pa.record_batch({"n": [1]}), absent)["s"]
    return bool(column.null_count == 1 and column.field(0).null_count == 0)


def _truncates_large_bytes() -> bool:
    truncate = TruncateTransform(1).pyarrow_transform(BinaryType())
    return bool(truncate(pa.array([b"ab"], pa.large_binary())).to_pylist() == [b"a"])


def _distrusts_partial_bounds() -> bool:
    files, metadata, bounds = _memory(), _table(pa.schema({"s": pa.string()})), {1: b"a"}
    manifest = _manifest(
        metadata, files, split_offsets=[4, 8], lower_bounds=bounds, upper_bounds=bounds
    )
    equal: Any = EqualTo
    return len([*Planner(metadata, files, equal("s", "b")).plan_files([manifest])]) == 1


def _writes_and_reads_files() -> bool:
    """Checks that the mode "counts" writes no bounds, and that reads skip deleted positions."""
    files, rows = _memory(), pa.table({"f": [1.0, math.nan]})
    metadata = _table(rows.schema, **{"write.metadata.metrics.column.f": "counts"})
    (file,) = write_files(metadata, rows, files)
    file.spec_id = 0
    scan = ArrowScan(metadata, files, metadata.schema(), AlwaysTrue())
    (batch,) = read_batches(scan, file, [pa.chunked_array([[1]])])
    return not file.upper_bounds and batch["f"].to_pylist() == [1.0]


def _marks_delete_manifests() -> bool:
    files, metadata = _memory(), _with_history()
    DeleteManifestWriter(metadata.spec(), metadata.schema(), files, 1, "null").__enter__()
    return b"content\x0edeletes" in files.content


def _leaves_metadata_files_alone() -> bool:
    files, properties = _memory(), {"write.metadata.delete-after-commit.enabled": "true"}
    files.content, new = b"old", _table(pa.schema({"n": pa.int64()}), **properties)
    log = [MetadataLogEntry.model_validate({"metadata-file": "old", "timestamp-ms": 1})]
    reply = CommitTableResponse.model_validate({"metadata": new, "metadata-location": ""})
    methods = dict.fromkeys(BaseCatalog.__abstractmethods__, lambda *_: reply)
    catalog = type("Catalog", (BaseCatalog,), methods)("probe")
    table = Table(("t",), new.model_copy(update={"metadata_log": log}), "", files, catalog)
    table.transaction().set_properties(a="b").commit_transaction()
    return bool(files.content)


_PROBES: dict[str, Callable[[], bool]] = {
    "manifest_cache": _caches_no_manifests,
    "avro_lengths": _checks_avro_lengths,
    "thread_context": _threads_get_the_context,
    "shared_history": _copies_share_the_history,
    "snapshot_removal": _removes_snapshots_as_java_does,
    "null_list": lambda: _keeps_null(pa.list_(pa.struct({"n": pa.int64()}))),
    "null_map": lambda: _keeps_null(pa.map_(pa.int64(), pa.struct({"n": pa.int64()}))),
    "missing_struct": _fills_missing_structs,
    "truncated_bytes": _truncates_large_bytes,
    "partial_bounds": _distrusts_partial_bounds,
    "data_files": _writes_and_reads_files,
    "delete_manifests": _marks_delete_manifests,
    "old_metadata_files": _leaves_metadata_files_alone,
}
