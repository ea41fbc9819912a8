"""The controller's methods for claims. Each claim is one volume, and its size is the quota."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from functools import partial

import grpc

from holdfast import Cluster, Volume
from holdfast.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound
from holdfast_gateways.csi.mount_keys import revoke_keys_of_volume
from holdfast_gateways.csi.names import Names
from holdfast_gateways.csi.requests import check_names, mount_arguments, open_volume, require
from holdfast_gateways.csi.server import InFlight, StatusError
from holdfast_kvstore.objects.names import shortened
from holdfast_proto import csi_pb2 as pb

_OWNER_MAX = 2**31 - 1


class Claims:
    """Manages the volumes of claims. It is stateless: a retry completes an interrupted call."""

    def __init__(self, cluster: Cluster, driver: str) -> None:
        self._cluster = cluster
        self._names = Names(driver, "claim")
        self._in_flight = InFlight()

    def create(self, request: pb.CreateVolumeRequest) -> pb.CreateVolumeResponse:
        require(name=request.name, volume_capabilities=request.volume_capabilities)
        for capability in request.volume_capabilities:
            mount_arguments(capability)
        check_names("parameter", request.parameters, "redundancy", "mode", "uid", "gid")
        mode, uid, gid = _root_attributes(request.parameters)
        name, quota_bytes = self._names.of(request.name), _quota_of(request.capacity_range)
        source, redundancy = request.volume_content_source, request.parameters.get("redundancy")
        origin = source.snapshot.id or source.volume.id
        if source.HasField("snapshot") and "@" not in origin:
            raise NotFound(f"there is no snapshot {shortened(origin)}: write VOLUME@SNAPSHOT")
        with self._in_flight.exclusive(name):
            if request.HasField("volume_content_source"):
                volume = self._clone(origin, name, quota_bytes)
            else:
                create = partial(self._cluster.volume, name, create=True, redundancy=redundancy)
                try:
                    volume = create(exist_ok=False, quota_bytes=quota_bytes)
                except AlreadyExists:  # Any quota within the requested range will do.
                    volume = create()
            info = volume.info()
            if info.origin != origin or not _is_within(info.quota_bytes, request.capacity_range):
                raise AlreadyExists(f"volume {name!r} exists with another size or source")
            if not origin and not info.position:
                volume.set_attributes("", mode=mode, uid=uid, gid=gid)
        created = pb.Volume(volume_id=name, capacity_bytes=info.quota_bytes)
        if origin:
            created.content_source.CopyFrom(source)
        return pb.CreateVolumeResponse(volume=created)

    def _clone(self, origin: str, name: str, quota_bytes: int) -> Volume:
        with suppress(NotFound):  # The source may have been deleted since the first attempt.
            return self._cluster.volume(name)
        source = open_volume(self._cluster, origin)
        if 0 < quota_bytes < (used_bytes := source.info().used_bytes):
            raise StatusError(
                grpc.StatusCode.OUT_OF_RANGE,
                f"{origin!r} holds {used_bytes} bytes: request at least that much",
            )
        return source.clone(name, quota_bytes=quota_bytes)

    def delete(self, request: pb.Reference) -> pb.Empty:
        """Deletes a volume that this driver has made. Its VolumeSnapshots and clones stay."""
        require(volume_id=request.id)
        with self._in_flight.exclusive(request.id), suppress(NotFound):
            info = open_volume(self._cluster, request.id).info()
            if info.name not in self._names:
                raise FailedPrecondition(
                    f"this driver did not make volume {info.name!r} for a claim, and does not "
                    "delete it: use the reclaim policy Retain, or `holdfast volume delete`"
                )
            if info.snapshots:
                raise FailedPrecondition(
                    f"volume {info.name!r} has snapshots that were taken outside Kubernetes: "
                    "clone those that you need, and delete them with `holdfast volume delete`"
                )
            revoke_keys_of_volume(self._cluster, info.name)
            self._cluster.delete_volume(info.name, force=True)
        return pb.Empty()

    def expand(self, request: pb.ExpandRequest) -> pb.ExpandResponse:
        """Raises the quota. It never lowers one, and sets none on a volume that has none."""
        wanted_bytes = _quota_of(request.capacity_range)
        require(volume_id=request.volume_id, capacity_range=wanted_bytes)
        with self._in_flight.exclusive(request.volume_id):
            volume = open_volume(self._cluster, request.volume_id)
            if 0 < (quota_bytes := volume.info().quota_bytes) < wanted_bytes:
                volume.update(quota_bytes=wanted_bytes)
        return pb.ExpandResponse(capacity_bytes=max(quota_bytes, wanted_bytes))

    def validate(self, request: pb.ValidateRequest) -> pb.ValidateResponse:
        """Confirms that the requested volume capabilities are supported, or says why one is not."""
        require(volume_id=request.volume_id, volume_capabilities=request.volume_capabilities)
        open_volume(self._cluster, request.volume_id)
        try:
            for capability in request.volume_capabilities:
                mount_arguments(capability)
        except InvalidArgument as error:
            return pb.ValidateResponse(message=error.message)
        confirmed = pb.ValidateResponse.Confirmed(volume_capabilities=request.volume_capabilities)
        return pb.ValidateResponse(confirmed=confirmed)


def _quota_of(wanted: pb.CapacityRange) -> int:
    quota_bytes = wanted.required_bytes or wanted.limit_bytes
    if quota_bytes < 0 or not _is_within(quota_bytes, wanted):
        raise InvalidArgument("the requested size is negative, or above its own limit")
    return quota_bytes


def _is_within(quota_bytes: int, wanted: pb.CapacityRange) -> bool:
    return wanted.required_bytes <= quota_bytes <= (wanted.limit_bytes or quota_bytes)


def _root_attributes(parameters: Mapping[str, str]) -> tuple[int, int, int]:
    """Returns the root's mode, uid and gid. By default anyone can write, as in an emptyDir."""
    mode = parameters.get("mode", "0777")
    if not re.fullmatch("[0-7]{3,4}", mode):
        raise InvalidArgument(f"the parameter mode is {shortened(mode)}: write it as in '0770'")
    return int(mode, 8), _owner(parameters, "uid"), _owner(parameters, "gid")


def _owner(parameters: Mapping[str, str], name: str) -> int:
    text = parameters.get(name, "0")
    if not re.fullmatch("[0-9]{1,10}", text) or int(text) > _OWNER_MAX:
        raise InvalidArgument(
            f"the parameter {name} is {shortened(text)}: use a number from 0 to {_OWNER_MAX}"
        )
    return int(text)
