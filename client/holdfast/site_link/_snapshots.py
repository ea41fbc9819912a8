"""What the gateway has learned of the snapshots of other sites' volumes."""

from __future__ import annotations

from collections.abc import Collection
from threading import Lock

from holdfast_kvstore.cluster.sites import is_deleted
from holdfast_kvstore.runtime.lru import LruCache
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb

_DELETED_MAX = 1 << 18


class KnownSnapshots:
    """Tracks which snapshots exist. Thread-safe. Ids are never reused, so deletions are final."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._existing: dict[int, dict[int, ns.VolumeRecord]] = {}
        """The existing snapshots, by volume id and snapshot id."""
        self._deleted: LruCache[tuple[int, int], bool] = LruCache(_DELETED_MAX)

    def exists(self, volume: int, snapshot: int) -> bool:
        """Returns whether the home has reported a snapshot, and no deletion of it since."""
        return snapshot in self._existing.get(volume, ())

    def is_deleted(self, volume: int, snapshot: int) -> bool:
        return (volume, snapshot) in self._deleted

    def keep_only(self, volumes: Collection[int]) -> None:
        with self._lock:
            self._existing = {volume: self._existing.get(volume, {}) for volume in volumes}

    def note_existing(self, volume: int, record: ns.VolumeRecord) -> None:
        """Records a snapshot, which replaces any of the same name. Only its id is required."""
        with self._lock:
            known = self._existing.get(volume, {})
            if self.is_deleted(volume, record.id) or (record.id in known and not record.snapshot):
                return
            if record.snapshot:
                self._delete(volume, self._named(volume, record.snapshot) - {record.id})
            known[record.id] = ns.VolumeRecord(
                id=record.id, snapshot=record.snapshot, revision=record.revision
            )

    def note_deleted(self, volume: int, snapshot: int, name: str = "") -> None:
        """Records that a snapshot is deleted, by its id, or by `name` if `snapshot` is 0."""
        with self._lock:
            self._delete(volume, {snapshot} if snapshot else self._named(volume, name))

    def note_list(self, volume: int, existing: pb.SnapshotIds) -> None:
        """Records as deleted the older snapshots that are missing from the home's list."""
        with self._lock:
            known = self._existing.get(volume, {})
            unlisted = known.keys() - set(existing.ids)
            self._delete(volume, {it for it in unlisted if is_deleted(known[it], existing)})

    def note_directory(self, site: str, directory: pb.Directory) -> None:
        """Records the snapshot lists in a home's directory, which change with each deletion."""
        for entry in directory.entries:
            if entry.sharing.home == site and entry.HasField("snapshots"):
                self.note_list(entry.id, entry.snapshots)

    def note_round(self, volume: int, started: pb.Round) -> None:
        """Records the snapshot list of a round of replication that the home has just begun."""
        self.note_list(
            volume, pb.SnapshotIds(ids=started.snapshots, revision=started.record.revision)
        )
        if started.record.snapshot:
            self.note_existing(volume, started.record)

    def note_reply(self, call: pb.SiteCall, reply: pb.SiteReply) -> None:
        """Records what the home's reply to a call on a volume shows about its snapshots."""
        if call.HasField("delete_snapshot"):
            self.note_deleted(call.volume, reply.volume.id)
        elif reply.volume.snapshot:
            self.note_existing(call.volume, reply.volume)
        elif call.HasField("snapshots") and not (call.snapshots.start_after or reply.page.next):
            ids = [record.id for record in reply.page.volumes]
            revision = max((record.revision for record in reply.page.volumes), default=0)
            self.note_list(call.volume, pb.SnapshotIds(ids=ids, revision=revision))

    def _named(self, volume: int, name: str) -> set[int]:
        return {it.id for it in self._existing.get(volume, {}).values() if it.snapshot == name}

    def _delete(self, volume: int, snapshots: set[int]) -> None:
        for snapshot in snapshots:
            self._existing.get(volume, {}).pop(snapshot, None)
            self._deleted.put((volume, snapshot), True)
