"""Unfinished multipart uploads, stored in a volume's private rows, outside its snapshots."""

from __future__ import annotations

from collections.abc import Iterator

from holdfast_kvstore.errors import NotFound
from holdfast_kvstore.namespace.rows import INODE
from holdfast_kvstore.objects.limits import UPLOAD_LIFE_MS
from holdfast_kvstore.objects.names import shortened
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.rows import UPLOAD, Rows, WritableRows
from holdfast_metanode.state.namespace.slices import Slices
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import meta_pb2 as meta
from holdfast_proto import namespace_pb2 as ns

UPLOAD_ID_CHARACTERS = 32


class Uploads:
    """Reads the uploads of one volume."""

    def __init__(self, reader: Reader, volume: ns.VolumeRecord) -> None:
        self._read = Rows(reader, [volume.private_rows])

    def find(self, upload_id: str) -> ns.UploadRecord | None:
        is_id = len(upload_id) == UPLOAD_ID_CHARACTERS
        value = self._read.get(UPLOAD + upload_id.encode()) if is_id else None
        return None if value is None else ns.UploadRecord.FromString(value)

    def get(self, upload_id: str, path: str) -> ns.UploadRecord:
        """Returns an upload to `path`. Raises NotFound."""
        upload = self.find(upload_id)
        if upload is None or upload.path != path:
            raise NotFound(
                f"{shortened(path)} has no multipart upload {shortened(upload_id)}: it may have "
                "been completed or aborted",
                reason=Reason.NO_UPLOAD,
            )
        return upload

    def scan(self, after: bytes) -> Iterator[ns.UploadRecord]:
        for _, value in self._read.scan(UPLOAD, after[:UPLOAD_ID_CHARACTERS] + b"\0"):
            yield ns.UploadRecord.FromString(value)

    def parts(self, upload: ns.UploadRecord, first: int = 0) -> Iterator[tuple[int, ns.Inode]]:
        for key, value in self._read.scan(INODE + upload.id.encode(), first.to_bytes(4, "big")):
            yield int.from_bytes(key, "big"), ns.Inode.FromString(value)


class WritableUploads(Uploads):
    """Changes the uploads of one volume. The caller stores the volume's record and the usage."""

    def __init__(
        self, writer: Writer, volume: ns.VolumeRecord, usage: meta.VolumeUsage, slices: Slices
    ) -> None:
        super().__init__(writer, volume)
        self._writer = writer
        self._volume = volume
        self._usage = usage
        self._rows = WritableRows(writer, [volume.private_rows], slices, volume)

    def create(self, upload: ns.UploadRecord) -> None:
        self._rows.put(UPLOAD + upload.id.encode(), upload.SerializeToString(deterministic=True))
        self._writer.put(_queue_key(self._volume, upload), b"")

    def put_part(self, upload: ns.UploadRecord, number: int, part: ns.Inode) -> None:
        """Adds or replaces a part. Raises QuotaExceeded."""
        key = _part_key(upload, number)
        growth = part.size - ns.Inode.FromString(self._rows.get(key) or b"").size
        catalog.check_quotas(self._volume, self._usage, growth, 0)
        self._count(growth)
        self._rows.put_inode(key, part)

    def remove(self, upload: ns.UploadRecord) -> None:
        for number, part in list(self.parts(upload)):
            self._count(-part.size)
            self._rows.delete(_part_key(upload, number))
        self._rows.delete(UPLOAD + upload.id.encode())
        self._writer.delete(_queue_key(self._volume, upload))

    def _count(self, nbytes: int) -> None:
        self._volume.upload_bytes += nbytes
        self._usage.used_bytes += nbytes


def schedule_uploads(writer: Writer, volume: ns.VolumeRecord) -> None:
    """Schedules the expiry of uploads whose rows have come from another volume or site."""
    for upload in list(Uploads(writer, volume).scan(b"")):
        writer.put(_queue_key(volume, upload), b"")


def _queue_key(volume: ns.VolumeRecord, upload: ns.UploadRecord) -> bytes:
    key = tables.u64_key(tables.UPLOAD_QUEUE, upload.created_at_ms + UPLOAD_LIFE_MS)
    return key + volume.id.to_bytes(8, "big") + upload.id.encode()


def first_expired_upload(reader: Reader, now_ms: int) -> tuple[bytes, int, str] | None:
    """Returns (key in the queue, volume id, upload id) of an upload that is too old, or None."""
    key, _ = next(reader.scan(tables.UPLOAD_QUEUE), (b"", b""))
    if not key or tables.u64_of(key) > now_ms:
        return None
    return key, int.from_bytes(key[9:17], "big"), key[17:].decode()


def _part_key(upload: ns.UploadRecord, number: int) -> bytes:
    return INODE + upload.id.encode() + number.to_bytes(4, "big")
