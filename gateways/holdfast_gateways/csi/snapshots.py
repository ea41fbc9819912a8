"""The controller's methods for VolumeSnapshots.

A VolumeSnapshot must outlive its claim, but a volume's own snapshots are deleted with the volume.
So for each VolumeSnapshot, the driver clones the volume and takes a snapshot of the clone.
"""

from __future__ import annotations

from contextlib import suppress

import grpc

from holdfast import Cluster, Volume
from holdfast.errors import (
    AlreadyExists,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    QuotaExceeded,
    StorageFull,
)
from holdfast_gateways.csi.names import Names
from holdfast_gateways.csi.requests import check_names, open_volume, require
from holdfast_gateways.csi.server import InFlight, StatusError
from holdfast_proto import csi_pb2 as pb

_SNAPSHOT = "csi"
_PAGE_MAX = 1000


class Snapshots:
    """Manages VolumeSnapshots. It is stateless: a retry completes an interrupted call."""

    def __init__(self, cluster: Cluster, driver: str) -> None:
        self._cluster = cluster
        self._names = Names(driver, "snapshot")
        self._in_flight = InFlight()

    def create(self, request: pb.CreateSnapshotRequest) -> pb.SnapshotEntry:
        require(name=request.name, source_volume_id=request.source_volume_id)
        check_names("parameter", request.parameters)
        name = self._names.of(request.name)
        with self._in_flight.exclusive(name):
            try:
                holder = self._cluster.volume(name)
            except NotFound:
                holder = self._create_holder(request.source_volume_id, name)
            if (origin := holder.info().origin) != request.source_volume_id:
                raise AlreadyExists(f"snapshot {name!r} exists, and was taken of {origin!r}")
            with suppress(AlreadyExists):
                holder.snapshot(_SNAPSHOT)
            return self._describe(f"{name}@{_SNAPSHOT}")

    def _create_holder(self, source: str, name: str) -> Volume:
        try:
            return open_volume(self._cluster, source).clone(name)
        except (QuotaExceeded, StorageFull) as error:
            # Do not return RESOURCE_EXHAUSTED. The sidecar would assume that the snapshot may still
            # appear, and would not let anyone delete the VolumeSnapshot.
            raise FailedPrecondition(error.message) from None

    def delete(self, request: pb.Reference) -> pb.Empty:
        """Deletes a snapshot that this driver has taken. Its clones stay."""
        require(snapshot_id=request.id)
        name = request.id.partition("@")[0]
        with self._in_flight.exclusive(name), suppress(NotFound):
            if not self._is_own(request.id):
                open_volume(self._cluster, request.id)
                raise FailedPrecondition(
                    f"this driver did not take snapshot {request.id!r}, and does not delete it: "
                    "use the deletion policy Retain, or `holdfast volume delete`"
                )
            if any(it.name != request.id for it in self._cluster.volume(name).snapshots()):
                raise FailedPrecondition(
                    f"volume {name!r} has snapshots that were taken outside Kubernetes: clone "
                    "those that you need, and delete them with `holdfast volume delete`"
                )
            self._cluster.delete_volume(name, force=True)
        return pb.Empty()

    def list(self, request: pb.ListSnapshotsRequest) -> pb.ListSnapshotsResponse:
        """Lists this driver's snapshots, or finds any snapshot of the tenant by its id."""
        if request.max_entries < 0:
            raise InvalidArgument("max_entries is negative")
        if request.starting_token and not self._is_own(request.starting_token):
            raise StatusError(grpc.StatusCode.ABORTED, "no listing has returned this token")
        if request.snapshot_id:
            ids = [request.snapshot_id] if "@" in request.snapshot_id else []
        else:
            holders = (name for name in self._cluster.volumes() if name in self._names)
            ids = sorted(f"{name}@{_SNAPSHOT}" for name in holders)
        page = pb.ListSnapshotsResponse()
        for snapshot_id in (it for it in ids if it >= request.starting_token):
            if len(page.entries) == min(request.max_entries or _PAGE_MAX, _PAGE_MAX):
                page.next_token = snapshot_id
                break
            with suppress(NotFound):
                entry = self._describe(snapshot_id)
                if request.source_volume_id in ("", entry.snapshot.source_volume_id):
                    page.entries.append(entry)
        return page

    def _is_own(self, snapshot_id: str) -> bool:
        name, _, snapshot = snapshot_id.partition("@")
        return name in self._names and snapshot == _SNAPSHOT

    def _describe(self, snapshot_id: str) -> pb.SnapshotEntry:
        info, source = open_volume(self._cluster, snapshot_id).info(), snapshot_id.partition("@")[0]
        taken_at_ms = info.created_at_ms
        if self._is_own(snapshot_id):
            holder = self._cluster.volume(source).info()
            source, taken_at_ms = holder.origin, holder.created_at_ms
        seconds, milliseconds = divmod(taken_at_ms, 1000)
        snapshot = pb.Snapshot(
            snapshot_id=snapshot_id,
            source_volume_id=source,
            size_bytes=info.used_bytes,
            creation_time=pb.Snapshot.Time(seconds=seconds, nanos=milliseconds * 1_000_000),
            ready_to_use=True,
        )
        return pb.SnapshotEntry(snapshot=snapshot)
