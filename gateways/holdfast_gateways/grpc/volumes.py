"""The methods on whole volumes: settings, snapshots, clones and checks."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from holdfast import Volume
from holdfast.errors import HoldfastError
from holdfast_gateways.grpc.messages import given, message_of, on_volume
from holdfast_gateways.runtime.rpc.service import Call, Methods
from holdfast_proto import storage_pb2 as pb

_QUOTAS = ("quota_bytes", "quota_files")


def _create(call: Call, request: pb.CreateVolumeRequest) -> pb.Volume:
    volume = call.client.cluster.volume(
        request.volume,
        create=True,
        exist_ok=request.exist_ok,
        redundancy=request.redundancy or None,
        force=request.force,
        **given(request, *_QUOTAS, "changes_kept", "audit"),
    )
    return _created(volume)


def _describe(volume: Volume, request: pb.VolumeName) -> pb.Volume:
    return message_of(pb.Volume, volume.info())


def _list(call: Call, request: pb.ListVolumesRequest) -> Iterator[pb.Volume]:
    return (message_of(pb.Volume, info) for info in call.client.cluster.describe_volumes())


def _update(volume: Volume, request: pb.UpdateVolumeRequest) -> pb.Volume:
    settings = given(request, *_QUOTAS, "changes_kept", "audit")
    return message_of(pb.Volume, volume.update(**settings, **_expiry(request)))


def _expiry(request: pb.CloneVolumeRequest | pb.UpdateVolumeRequest) -> dict[str, Any]:
    expires_in = request.expires_in_ms / 1000 if request.HasField("expires_in_ms") else None
    return {"expires_in": expires_in, "expire_unmerged": request.expire_unmerged}


def _delete(call: Call, request: pb.DeleteVolumeRequest) -> pb.Done:
    call.client.cluster.delete_volume(request.volume, force=request.force)
    return pb.Done()


def _snapshot(volume: Volume, request: pb.SnapshotRequest) -> pb.Volume:
    return _created(volume.snapshot(request.snapshot))


def _list_snapshots(volume: Volume, request: pb.VolumeName) -> Iterator[pb.Volume]:
    return iter([message_of(pb.Volume, info) for info in volume.snapshots()])


def _rollback(volume: Volume, request: pb.SnapshotRequest) -> pb.Done:
    volume.rollback(request.snapshot)
    return pb.Done()


def _clone(volume: Volume, request: pb.CloneVolumeRequest) -> pb.Volume:
    quotas = given(request, *_QUOTAS, "added_bytes", "added_files")
    return _created(volume.clone(request.clone, **quotas, **_expiry(request)))


def _check(call: Call, request: pb.VolumeName) -> pb.CheckVolumeReply:
    report = call.client.volumes.open(request.volume).check(lambda *_: call.check_active())
    reply = pb.CheckVolumeReply(
        files=report.files, checked_bytes=report.checked_bytes, problem_count=report.problem_count
    )
    for path, message in report.problems:
        reply.problems.add(path=path, message=message)
    return reply


def _created(volume: Volume) -> pb.Volume:
    """Describes a new volume. Errors are ignored, because the volume has already been created."""
    try:
        return message_of(pb.Volume, volume.info())
    except HoldfastError:
        return pb.Volume(name=volume.name, redundancy=volume.redundancy)


METHODS: Methods = {
    "CreateVolume": _create,
    "DescribeVolume": on_volume(_describe),
    "ListVolumes": _list,
    "UpdateVolume": on_volume(_update),
    "DeleteVolume": _delete,
    "CreateSnapshot": on_volume(_snapshot),
    "ListSnapshots": on_volume(_list_snapshots),
    "RollbackVolume": on_volume(_rollback),
    "CloneVolume": on_volume(_clone),
    "CheckVolume": _check,
}
