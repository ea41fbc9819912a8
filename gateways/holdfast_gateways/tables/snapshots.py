"""Writes new snapshots: their manifests, their manifest list and their summary."""

from __future__ import annotations

import uuid
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain

from pyiceberg import manifest as m
from pyiceberg.table import update as u
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.snapshots import (
    Operation,
    Snapshot,
    Summary,
    UpdateMetrics,
    update_snapshot_summaries,
)

from holdfast.errors import HoldfastError
from holdfast_gateways.tables.corrections import DeleteManifestWriter
from holdfast_gateways.tables.file_io import VolumeFileIO
from holdfast_gateways.tables.properties import folder_of
from holdfast_kvstore.runtime.grouping import grouped

MANIFEST_ENTRIES = 2000
"""The most entries in a new manifest. A manifest with less than half as many counts as small."""


class SnapshotWriter:
    """Writes the files of one snapshot, and remembers them in case it is not committed."""

    def __init__(self, metadata: TableMetadata, io: VolumeFileIO) -> None:
        self._metadata, self._io = metadata, io
        self._snapshot_id = metadata.new_snapshot_id()
        self._written: list[str] = []

    def manifests(
        self,
        spec_id: int,
        old: Iterable[m.ManifestEntry],
        added: Collection[m.DataFile] = (),
        removed: Collection[m.DataFile] = (),
    ) -> list[m.ManifestFile]:
        """Writes the manifests of one spec. Entries of `old` in `removed` are marked deleted."""
        metadata, manifests = self._metadata, []
        new = [m.ManifestEntry.from_args(data_file=it) for it in added]
        new_ids = set(map(id, new))  # Compare by identity, because a table can list one path twice.
        entries = sorted([*new, *old], key=lambda it: repr(it.data_file.partition))
        layout = metadata.specs()[spec_id], metadata.schema()
        data = [it for it in entries if is_data(it.data_file)]
        deletes = [it for it in entries if not is_data(it.data_file)]
        of_data = partial(m.write_manifest, metadata.format_version)
        for part in chain(grouped(data, MANIFEST_ENTRIES), grouped(deletes, MANIFEST_ENTRIES)):
            file = self._io.new_output(self._new_location(f"{uuid.uuid4()}-m0.avro"))
            kind = of_data if is_data(part[0].data_file) else DeleteManifestWriter
            with kind(*layout, file, self._snapshot_id, "deflate") as writer:
                for entry in part:
                    if id(entry) in new_ids:
                        writer.add(entry)
                    elif entry.data_file in removed:
                        writer.delete(entry)
                    else:
                        writer.existing(entry)
            manifests.append(writer.to_manifest_file())
        return manifests

    def snapshot(
        self,
        parent: Snapshot | None,
        sequence_number: int,
        manifests: Sequence[m.ManifestFile],
        operation: Operation,
        facts: Mapping[str, str],
    ) -> Snapshot:
        """Writes the manifest list, and returns a snapshot with `facts` and updated totals."""
        # pyiceberg refuses to add up the totals of a `replace`.
        summary = Summary(Operation.OVERWRITE, **facts)
        if parent is None or parent.summary:
            summary = update_snapshot_summaries(summary, parent.summary if parent else None)
        snapshot = {
            "snapshot-id": self._snapshot_id,
            "parent-snapshot-id": parent.snapshot_id if parent else None,
            "sequence-number": sequence_number,
            "manifest-list": "",
            "summary": {**summary.additional_properties, "operation": operation.value},
            "schema-id": self._metadata.current_schema_id,
        }
        return self.with_manifests(Snapshot.model_validate(snapshot), manifests)

    def with_manifests(self, snapshot: Snapshot, manifests: Sequence[m.ManifestFile]) -> Snapshot:
        location = self._new_location(f"snap-{snapshot.snapshot_id}-0-{uuid.uuid4()}.avro")
        version, file = self._metadata.format_version, self._io.new_output(location)
        ids = snapshot.snapshot_id, snapshot.parent_snapshot_id, snapshot.sequence_number
        with m.write_manifest_list(version, file, *ids, "deflate") as writer:
            writer.add_manifests(list(manifests))
        return snapshot.model_copy(update={"manifest_list": location})

    def discard(self, start: int = 0) -> None:
        """Deletes the files that it has written, from the one with this index on."""
        delete_files(self._io, self._written[start:])
        del self._written[start:]

    def _new_location(self, name: str) -> str:
        folder = folder_of(self._metadata, self._io, "metadata")
        self._written.append(self._io.location_of(f"{folder}/{name}"))
        return self._written[-1]


def is_data(file: m.DataFile) -> bool:
    """Returns False for a delete file."""
    return file.content == m.DataFileContent.DATA


def delete_files(io: VolumeFileIO, locations: Iterable[str]) -> None:
    """Deletes files that were never committed. Those that stay are removed as orphans later."""
    with suppress(HoldfastError):
        io.volume.batch.delete(map(io.path_of, locations), return_exceptions=True)


def counts_of(added: Iterable[m.DataFile], removed: Iterable[m.DataFile]) -> dict[str, str]:
    """Returns the numbers of files, rows and bytes for a summary."""
    counts = UpdateMetrics()
    for file in added:
        counts.add_file(file)
    for file in removed:
        counts.remove_file(file)
    return counts.to_dict()


def on_main(snapshot: Snapshot) -> list[u.TableUpdate]:
    """Returns the updates that add a snapshot and make it the current one."""
    ref = {"ref-name": "main", "type": "branch", "snapshot-id": snapshot.snapshot_id}
    return [u.AddSnapshotUpdate(snapshot=snapshot), u.SetSnapshotRefUpdate.model_validate(ref)]


def can_write_spec(metadata: TableMetadata, spec_id: int) -> bool:
    """Returns False for a partition spec whose column was dropped."""
    spec = metadata.specs().get(spec_id)
    return spec is not None and {it.source_id for it in spec.fields} <= metadata.schema().field_ids
