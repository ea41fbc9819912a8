"""The node plugin. It issues keys and has the mounter mount, so it can be killed at any time."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from threading import Semaphore
from typing import TypeVar

import grpc

from holdfast import Cluster
from holdfast.errors import AlreadyExists, Busy, HoldfastError, InvalidArgument, NotFound
from holdfast_gateways.csi.mount_keys import MountKeys, revoke
from holdfast_gateways.csi.requests import (
    READ_ONLY,
    check_names,
    mount_arguments,
    open_volume,
    require,
)
from holdfast_gateways.csi.server import InFlight, StatusError
from holdfast_proto import csi_pb2 as pb
from holdfast_proto.csi_pb2_grpc import MounterStub

Response = TypeVar("Response")
_CHANGE_S, _LIST_S = 110.0, 20.0
"""Deadlines of calls to the mounter. The kubelet waits for two minutes."""
_STARTS_MAX, _TURN_S = 8, 60.0
"""A start takes seconds of a core, so too many at once would all miss their deadline."""
_UNLIMITED_BYTES, _UNLIMITED_FILES = 1 << 50, 1 << 32


class Node:
    """The methods that the kubelet calls."""

    def __init__(self, cluster: Cluster, keys: MountKeys, mounter: MounterStub) -> None:
        self._cluster = cluster
        self._keys = keys
        self._mounter = mounter
        self._in_flight = InFlight()
        self._starts = Semaphore(_STARTS_MAX)

    def publish(self, request: pb.PublishRequest) -> pb.Empty:
        """Mounts a volume, or replaces its dead mount.

        The kubelet repeats this call while the pod runs. For a working mount it needs no cluster.
        """
        volume_id, path = request.volume_id, _checked_path(request.target_path)
        require(volume_id=volume_id, volume_capability=request.HasField("volume_capability"))
        check_names("volume attribute", request.volume_context)
        read_only = request.readonly or "@" in volume_id
        arguments = mount_arguments(request.volume_capability, read_only=read_only)
        with self._in_flight.exclusive(path):
            if (mount := self._mounts().get(path)) and mount.is_ready:
                if (mount.volume_id, list(mount.arguments)) != (volume_id, arguments):
                    raise AlreadyExists(f"{path} has a mount of another volume or other options")
                return pb.Empty()
            open_volume(self._cluster, volume_id)
            if not self._starts.acquire(timeout=_TURN_S):
                raise Busy("this node is starting other mounts: the kubelet will try again")
            try:
                key = self._keys.create(volume_id, path, read_only=READ_ONLY in arguments)
                mount = pb.MountInfo(
                    volume_id=volume_id, path=path, arguments=arguments, key_id=key.id
                )
                _call(self._mounter.Mount, pb.MountRequest(mount=mount, token=key.token), _CHANGE_S)
            finally:
                self._starts.release()
                with suppress(HoldfastError, StatusError):  # The periodic job tries again.
                    self.revoke_unused_keys(path)
        return pb.Empty()

    def unpublish(self, request: pb.PublishedVolume) -> pb.Empty:
        """Unmounts. The key is revoked only after the mount has committed its changes."""
        require(volume_id=request.volume_id)
        request.path = _checked_path(request.path)
        with self._in_flight.exclusive(request.path):
            _call(self._mounter.Unmount, request, _CHANGE_S)
            # An error would keep the pod from ending. The periodic job tries again.
            with suppress(HoldfastError, StatusError):
                self.revoke_unused_keys(request.path)
        return pb.Empty()

    def stats(self, request: pb.PublishedVolume) -> pb.VolumeStats:
        """Returns the usage. It asks the cluster, because a call on a mount has no deadline."""
        require(volume_id=request.volume_id, volume_path=request.path)
        mount = self._mounts().get(os.path.normpath(request.path))
        if mount is None or mount.volume_id != request.volume_id:
            raise NotFound(f"volume {request.volume_id!r} has no working mount at {request.path}")
        info, stats = self._cluster.volume(mount.volume_id).info(), pb.VolumeStats()
        nbytes, files = info.quota_bytes or _UNLIMITED_BYTES, info.quota_files or _UNLIMITED_FILES
        for unit, total, used, free in (
            (pb.VolumeUsage.BYTES, nbytes, info.used_bytes, info.free_bytes),
            (pb.VolumeUsage.INODES, files, info.files, info.free_files),
        ):
            available = max(0, total - used) if free is None else free
            stats.usage.add(unit=unit, total=total, used=used, available=available)
        return stats

    def revoke_unused_keys(self, own_path: str = "") -> None:
        """Revokes this node's keys that no process has, and that no other call is handing over."""
        # The order matters: a listed key whose call has ended is known to the mounter by then.
        keys = self._keys.list()
        pending = {self._keys.description(it) for it in self._in_flight.names() - {own_path}}
        used = {mount.key_id for mount in self._mounts().values()}
        unused = (it for it in keys if it.id not in used and it.description not in pending)
        revoke(self._cluster, unused)

    def _mounts(self) -> dict[str, pb.MountInfo]:
        return {it.path: it for it in _call(self._mounter.ListMounts, pb.Empty(), _LIST_S).mounts}


def _call(method: Callable[..., Response], request: object, deadline_s: float) -> Response:
    try:
        return method(request, timeout=deadline_s, wait_for_ready=True)
    except grpc.RpcError as error:
        raise StatusError(error.code(), f"this node's mounter: {error.details()}") from None


def _checked_path(path: str) -> str:
    if not path.startswith("/") or "\0" in path:
        raise InvalidArgument(f"target_path is {path!r}, it must be an absolute path")
    return os.path.normpath(path)
