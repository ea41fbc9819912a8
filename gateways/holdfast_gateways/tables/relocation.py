"""Copies a table, with its history, to another directory of its volume.

Iceberg's files name each other by absolute locations, so manifests and position deletes are
rewritten. Data files are copied on the server, where the copies share their chunks.
"""

from __future__ import annotations

import io
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
from pyiceberg.avro.encoder import BinaryEncoder
from pyiceberg.avro.file import META_SCHEMA, SYNC_SIZE, AvroFileHeader
from pyiceberg.avro.reader import Reader
from pyiceberg.avro.resolver import construct_reader
from pyiceberg.manifest import DataFileContent, ManifestEntryStatus
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.types import StructType

from holdfast.errors import FailedPrecondition, HoldfastError, InvalidArgument, Unsupported
from holdfast_gateways.tables.avro import CheckedDecoder
from holdfast_gateways.tables.file_io import VolumeFileIO

_Edit = Callable[[dict[str, Any]], dict[str, str | int | None]]
"""Gets the primitive fields of a record, and returns those to replace."""
_OF_OLD_DELETES = ("lower_bounds", "upper_bounds", "split_offsets", "referenced_data_file")
"""Optional fields that describe a position delete file's old content."""


class Relocation:
    """One copy of a table from `source` to `target`, which are paths with a final "/".

    Files outside `source` stay where they are, unless they name files inside it.
    """

    def __init__(self, files: VolumeFileIO, source: str, target: str) -> None:
        self._files, self._source, self._target = files, source, target
        self._rewritten: dict[str, tuple[str, int]] = {}
        """The new location and the size of each rewritten file, by its old location."""
        self._copied: set[str] = set()

    def run(self, metadata: TableMetadata) -> TableMetadata:
        snapshots = [
            it.model_copy(update={"manifest_list": self._avro(it.manifest_list, self._in_list)[0]})
            for it in metadata.snapshots
        ]
        changes: dict[str, Any] = {
            name: [
                it.model_copy(update={"statistics_path": self._copy(it.statistics_path)})
                for it in getattr(metadata, name)
            ]
            for name in ("statistics", "partition_statistics")
        }
        changes["properties"] = {
            name: self._moved(f"{value.rstrip('/')}/x").removesuffix("/x")
            if name in ("write.data.path", "write.metadata.path")
            else value
            for name, value in metadata.properties.items()
        }
        volume, skip = self._files.volume, len(self._source)
        # Copy only files that exist: manifests also name removed files, which may be gone.
        found = (it.path for it in volume.list(self._source, recursive=True))
        volume.batch.copy([(it, self._target + it[skip:]) for it in found if it in self._copied])
        location = self._files.location_of(self._target.removesuffix("/"))
        changes |= {"location": location, "snapshots": snapshots, "metadata_log": []}
        return metadata.model_copy(update=changes)

    def _moved(self, location: str) -> str:
        with suppress(InvalidArgument):
            if (path := self._files.path_of(location)).startswith(self._source):
                return self._files.location_of(self._target + path[len(self._source) :])
        return location

    def _copy(self, location: str) -> str:
        if (moved := self._moved(location)) != location:
            self._copied.add(self._files.path_of(location))
        return moved

    def _in_list(self, manifest: dict[str, Any]) -> dict[str, str | int | None]:
        location, size = self._avro(manifest["manifest_path"], self._in_manifest)
        return {"manifest_path": location, "manifest_length": size}

    def _in_manifest(self, entry: dict[str, Any]) -> dict[str, str | int | None]:
        location = entry["file_path"]
        if entry.get("content") != DataFileContent.POSITION_DELETES:
            return {"file_path": self._copy(location)}
        if entry["status"] == ManifestEntryStatus.DELETED:
            return {"file_path": self._moved(location)}
        if entry["file_format"].upper() != "PARQUET":
            raise Unsupported("a table with position deletes that are not Parquet cannot be moved")
        moved, size = self._rewrite(location, self._with_moved_deletes)
        if moved == location:
            return {}
        return {"file_path": moved, "file_size_in_bytes": size, **dict.fromkeys(_OF_OLD_DELETES)}

    def _with_moved_deletes(self, content: bytes) -> bytes:
        deletes = pq.ParquetFile(pa.BufferReader(content)).read()
        paths = deletes["file_path"].combine_chunks().dictionary_encode()
        moved = pa.array(map(self._moved, paths.dictionary.to_pylist()), paths.dictionary.type)
        if moved == paths.dictionary:
            return content
        at, output = deletes.schema.get_field_index("file_path"), io.BytesIO()
        deletes = deletes.set_column(at, deletes.field(at), moved.take(paths.indices))
        pq.write_table(deletes.sort_by([("file_path", "ascending"), ("pos", "ascending")]), output)
        return output.getvalue()

    def _avro(self, location: str, edit: _Edit) -> tuple[str, int]:
        return self._rewrite(location, lambda content: _edited(content, edit))

    def _rewrite(self, location: str, change: Callable[[bytes], bytes]) -> tuple[str, int]:
        if location not in self._rewritten:
            files, moved = self._files, self._moved(location)
            content = files.volume.get(files.path_of(location))
            try:
                changed = change(content)
            except (HoldfastError, MemoryError):
                raise
            except Exception as error:
                raise FailedPrecondition(
                    f"the table cannot be moved, because {location} is truncated or damaged"
                ) from error
            if moved == location and changed is not content:
                moved = files.location_of(f"{self._target}metadata/{location.rpartition('/')[2]}")
            if moved != location:
                files.volume.put(files.path_of(moved), changed)
            self._rewritten[location] = moved, len(changed)
        return self._rewritten[location]


def _edited(content: bytes, edit: _Edit) -> bytes:
    """Returns an Avro file with some fields replaced, or `content` itself if none differs.

    All other bytes are kept, because a library's round trip would change the schema's annotations.
    """
    decoder, output, is_changed = CheckedDecoder(content), io.BytesIO(), False
    header = construct_reader(META_SCHEMA, {-1: AvroFileHeader}).read(decoder)
    codec, fields = header.compression_codec(), list(_fields(header.get_schema().as_struct()))
    output.write(content[: decoder.tell()])
    while decoder.tell() < len(content):
        count, block = decoder.read_int(), decoder.read_bytes()
        block = codec.decompress(block) if codec else block
        changed = b"".join(_edited_records(block, count, fields, edit))
        is_changed |= changed != block
        changed = codec.compress(changed)[0] if codec else changed
        output.write(_encoded(count) + _encoded(len(changed)) + changed + decoder.read(SYNC_SIZE))
    return output.getvalue() if is_changed else content


def _fields(record: StructType) -> Iterator[tuple[str, Reader, bool]]:
    """Yields each field's name, reader, and whether it is primitive. `data_file` is flattened."""
    for field in record.fields:
        if field.name == "data_file" and isinstance(field.field_type, StructType):
            yield from _fields(field.field_type)
        else:
            yield field.name, construct_reader(StructType(field)), field.field_type.is_primitive


def _edited_records(
    block: bytes, count: int, fields: list[tuple[str, Reader, bool]], edit: _Edit
) -> Iterator[bytes]:
    decoder = CheckedDecoder(block)
    for _ in range(count):
        stored, values = {}, {}
        for name, reader, is_primitive in fields:
            start, value = decoder.tell(), reader.read(decoder)[0]
            stored[name] = block[start : decoder.tell()]
            if is_primitive:
                values[name] = value
        changes = edit(values)
        for name, data in stored.items():
            yield _encoded(changes[name]) if name in changes else data


def _encoded(value: str | int | None) -> bytes:
    """Encodes a value in Avro. None selects the first branch of an optional field, the null."""
    output = io.BytesIO()
    if isinstance(value, str):
        BinaryEncoder(output).write_utf8(value)
    else:
        BinaryEncoder(output).write_int(value or 0)
    return output.getvalue()
