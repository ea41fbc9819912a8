"""Names the files, versions, uploads, topics' records and audit records that have lost chunks."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from functools import partial

from holdfast_kvstore.namespace.entries import scan_entries
from holdfast_kvstore.namespace.rows import INODE
from holdfast_kvstore.namespace.tree import ROOT, inode_key
from holdfast_kvstore.objects import extents
from holdfast_kvstore.objects.extents import FileExtent
from holdfast_kvstore.objects.names import version_id
from holdfast_kvstore.objects.slices import CHUNK_BYTES
from holdfast_metanode.cluster.scan_results import ScanResult
from holdfast_metanode.controller.scan.pages import Pages
from holdfast_metanode.state import tables
from holdfast_metanode.state.audit import archive
from holdfast_metanode.state.audit.logs import read_head
from holdfast_metanode.state.namespace import catalog, layers
from holdfast_metanode.state.namespace.extent_pages import flattened, is_paged
from holdfast_metanode.state.namespace.rows import Rows, ancestors, extents_in
from holdfast_metanode.state.namespace.uploads import UPLOAD_ID_CHARACTERS, Uploads
from holdfast_metanode.state.namespace.versions import ARCHIVE
from holdfast_metanode.state.sites.records import replica_of
from holdfast_metanode.state.streams import topics
from holdfast_metanode.store.interface import Reader
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import streams_pb2
from holdfast_proto.audit_pb2 import AuditSegment
from holdfast_proto.recovery_pb2 import LostFile
from holdfast_proto.sites_pb2 import SliceInfo

NAMES_MAX = 1 << 20
"""Further lost files are only counted."""


class LostFiles:
    """Adds lost files to a scan's result. It reads every row, so it runs only after a loss."""

    def __init__(self, pages: Pages, lost: Mapping[bytes, int], result: ScanResult) -> None:
        """`lost` has, for each damaged slice, a bit for each of its lost chunks."""
        self._pages, self._lost, self._result = pages, lost, result
        self._damaged: dict[int, set[bytes]] = defaultdict(set)
        """The keys of the inodes that refer to lost chunks, by the layer that stores them."""

    def run(self) -> None:
        """Searches volumes, topics and the audit archive. It blocks its thread."""
        for key, value in self._pages.rows(tables.LAYER_ROWS):
            if is_paged(packed := extents_in(key[8:], value)):
                # Deleting an inode frees its pages of extents, so read both in one transaction.
                with self._pages.machine.view() as view:
                    root = extents_in(key[8:], view.reader.get(tables.LAYER_ROWS + key))
                    packed = flattened(view.reader, root)
                self._pages.pause()
            if self._lost_extents(packed):
                self._damaged[int.from_bytes(key[:8])].add(key[8:])
        for _, value in self._pages.rows(tables.VOLUMES) if self._damaged else ():
            self._search_volume(ns.VolumeRecord.FromString(value))
        for _, value in self._pages.rows(tables.TOPICS):
            self._search_topic(streams_pb2.TopicRecord.FromString(value))
        for key, value in self._pages.rows(tables.AUDIT_SEGMENTS):
            if archive.is_segment_key(key):
                self._search_segment(key[:5], AuditSegment.FromString(value))

    def _search_segment(self, log: bytes, segment: AuditSegment) -> None:
        """Reports an audit segment if it is lost. It is counted separately from lost files, because
        nobody can rewrite or delete it."""
        if segment.slice not in self._lost:
            return
        self._result.summary.lost_audit_segments += 1
        if len(self._result.lost) < NAMES_MAX:
            with self._pages.machine.view() as view:
                head = read_head(view.reader, log)
            end = segment.last_sequence + 1
            file = LostFile(tenant=head.tenant, audit_log=head.category, end_offset=end)
            file.first_offset = max(1, end - segment.records)
            self._result.lost.append(file)

    def _lost_extents(self, packed: bytes) -> list[FileExtent]:
        if self._lost.keys().isdisjoint(extents.slice_ids(packed)):
            return []
        return [it for it in extents.unpack(packed) if self._lost.get(it.slice_id, 0) & _bits(it)]

    def _add(self, tenant_number: int, file: LostFile) -> None:
        self._result.summary.lost_files += 1
        if len(self._result.lost) < NAMES_MAX:
            with self._pages.machine.view() as view:
                file.tenant = view.tenant_of_number(tenant_number).name
            self._result.lost.append(file)

    def _search_volume(self, volume: ns.VolumeRecord) -> None:
        snapshots = [volume.snapshot]
        if volume.is_away:
            with self._pages.machine.view() as view:
                snapshots += [it.snapshot for it in replica_of(view.reader, volume.id).snapshots]
        for snapshot in snapshots:
            name = "@".join(filter(None, (volume.name, snapshot)))
            inodes = self._damaged_inodes(volume, snapshot)
            for path, number in self._paths(volume, snapshot, set(inodes)):
                file = LostFile(volume=name, path=path, is_replica=volume.is_away)
                if inodes[number].archived_at_ms:
                    file.version = version_id(inodes[number].version)
                self._add(volume.tenant_number, file)
            if volume.is_away:
                wanted = self._result.lost_of_replicas.setdefault(volume.id, {})
                for it in (
                    it for inode in inodes.values() for it in self._lost_extents(inode.extents)
                ):
                    wanted[it.slice_id] = SliceInfo(
                        id=it.slice_id, size_class=it.size_class, chunks=it.slice_chunks
                    )
        parts = self._damaged.get(volume.private_rows, ())
        for upload_id in sorted({key[len(INODE) :][:UPLOAD_ID_CHARACTERS] for key in parts}):
            with self._pages.machine.view() as view:
                upload = Uploads(view.reader, volume).find(upload_id.decode(errors="replace"))
            if upload is not None:
                file = LostFile(volume=volume.name, path=upload.path, upload=upload.id)
                self._add(volume.tenant_number, file)

    def _damaged_inodes(self, volume: ns.VolumeRecord, snapshot: str) -> dict[int, ns.Inode]:
        with self._pages.machine.view() as view:
            top = _top_layer(view.reader, volume.id, snapshot)
            stack = [record.rows for _, record in ancestors(view.reader, top)]
        found = {}
        # If garbage collection has merged layers since `run` read them, some files are missed here.
        # The next scan finds them.
        for key in sorted({key for rows in stack for key in self._damaged.get(rows, ())}):
            with self._pages.machine.view() as view:
                value = _rows_of(view.reader, volume.id, snapshot).get(key)
                inode = ns.Inode.FromString(value or b"")
                inode.extents = flattened(view.reader, inode.extents)
            number = int.from_bytes(key[len(INODE) :][:8])
            if key == inode_key(number) and self._lost_extents(inode.extents):
                found[number] = inode
            self._pages.pause()
        return found

    def _paths(
        self, volume: ns.VolumeRecord, snapshot: str, numbers: set[int]
    ) -> Iterator[tuple[str, int]]:
        """Yields every name of the inodes. A file that was deleted while it is open has none."""

        def entries(directory: int, reader: Reader, start: bytes) -> Iterator[tuple[bytes, int]]:
            rows = _rows_of(reader, volume.id, snapshot)
            return scan_entries(rows, directory, start) if rows.depth else iter(())

        directories = [(b"", ARCHIVE), (b"", ROOT)] if numbers else []
        while directories:
            prefix, directory = directories.pop()
            for page in self._pages.of(partial(entries, directory)):
                for name, number in page:
                    if number in numbers:
                        yield (prefix + name.partition(b"\0")[0]).decode(), number
                    elif number and directory != ARCHIVE and name.endswith(b"/"):
                        directories.append((prefix + name, number))

    def _search_topic(self, topic: streams_pb2.TopicRecord) -> None:
        for key, value in self._pages.rows(topics.rows_key(topic.id, topics.SEGMENTS)):
            segment = streams_pb2.Segment.FromString(value)
            if self._lost_extents(segment.extent):
                file = LostFile(topic=topic.name, partition=int.from_bytes(key[:4]))
                with self._pages.machine.view() as view:
                    start = topics.partition_of(view.reader, topic, file.partition).start_offset
                # The segments of deleted records stay until the next trim.
                file.first_offset = max(segment.start_offset, start)
                file.end_offset = segment.end_offset
                if file.first_offset < file.end_offset:
                    self._add(topic.tenant_number, file)


def _bits(extent: FileExtent) -> int:
    """Returns a mask with a bit for each chunk of the slice that a file extent covers."""
    chunk_bytes = CHUNK_BYTES[extent.size_class]
    first = extent.slice_offset // chunk_bytes
    end = -(-(extent.slice_offset + extent.length) // chunk_bytes)
    return (1 << end) - (1 << first)


def _rows_of(reader: Reader, volume_id: int, snapshot: str) -> Rows:
    return Rows(reader, layers.stack_of(reader, _top_layer(reader, volume_id, snapshot)))


def _top_layer(reader: Reader, volume_id: int, snapshot: str) -> int:
    """Returns the present top layer of a volume, a snapshot or a replica, or 0 if it is gone."""
    volume = catalog.volume_of_id(reader, volume_id)
    if volume is not None and volume.is_away:
        replica = replica_of(reader, volume_id)
        states = (replica.head.record, *replica.snapshots)
        volume = next((state for state in states if state.snapshot == snapshot), None)
    return 0 if volume is None else volume.layer
