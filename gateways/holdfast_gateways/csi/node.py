"""The node plugin. It only issues keys and calls the mounter, so it can be killed at any time."""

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
from holdfast_gateways.csi.renewals import Renewals
from holdfast_gateways.csi.requests import (
    READ_ONLY,
    check_names,
    fs_group_of,
    mount_arguments,
    open_volume,
    require,
)
from holdfast_gateways.csi.server import InFlight, StatusError
from holdfast_gateways.runtime.mounts import capacity
from holdfast_proto import csi_pb2 as pb
from holdfast_proto.csi_pb2_grpc import MounterStub

Response = TypeVar("Response")
_CHANGE_S, _LIST_S = 110.0, 20.0
"""Deadlines of calls to the mounter. The kubelet waits for two minutes."""
_STARTS_MAX, _TURN_S = 8, 60.0
"""How many mounts may start at once, and how long another one waits for its turn. A start takes
seconds of CPU time, so without a limit all starts could time out."""
_RENEWAL_S = 30.0
"""How long a call of the kubelet waits for the renewal of its mount."""


class Node:
    """The CSI Node service, which the kubelet calls."""

    def __init__(self, cluster: Cluster, keys: MountKeys, mounter: MounterStub) -> None:
        self._cluster = cluster
        self._keys = keys
        self._mounter = mounter
        self._in_flight = InFlight()
        self._starts = Semaphore(_STARTS_MAX)
        self._renewals = Renewals(self._renew, _STARTS_MAX)

    def publish(self, request: pb.PublishRequest) -> pb.Empty:
        """Mounts a volume, or replaces its dead mount.

        The kubelet repeats this call while the pod runs. For a working mount it needs no cluster.
        """
        volume_id, path = request.volume_id, _checked_path(request.target_path)
        require(volume_id=volume_id, volume_capability=request.HasField("volume_capability"))
        check_names("volume attribute", request.volume_context)
        read_only = request.readonly or "@" in volume_id
        arguments = mount_arguments(request.volume_capability, read_only=read_only)
        wanted = pb.MountInfo(
            volume_id=volume_id,
            path=path,
            arguments=arguments,
            fs_group=fs_group_of(request.volume_capability),
        )
        if not self._is_published(wanted):
            with self._in_flight.exclusive(path, _RENEWAL_S):
                if not self._is_published(wanted):
                    self._mount(wanted, is_renewal=False)
        return pb.Empty()

    def _is_published(self, wanted: pb.MountInfo) -> bool:
        """Returns whether `wanted` is mounted."""
        for mount in self._list().mounts:
            if mount.path == wanted.path and mount.is_ready:
                if (mount.volume_id, mount.arguments) != (wanted.volume_id, wanted.arguments):
                    raise AlreadyExists(
                        f"{mount.path} has a mount of another volume or other options"
                    )
                return not mount.has_loss
        return False

    def _mount(self, mount: pb.MountInfo, *, is_renewal: bool) -> None:
        open_volume(self._cluster, mount.volume_id)
        if not self._starts.acquire(timeout=_TURN_S):
            raise Busy("this node is starting other mounts: the kubelet will try again")
        try:
            read_only = READ_ONLY in mount.arguments
            key = self._keys.create(mount.volume_id, mount.path, read_only=read_only)
            request = pb.MountRequest(mount=mount, token=key.token, is_renewal=is_renewal)
            request.mount.key_id = key.id
            _call(self._mounter.Mount, request, _CHANGE_S)
        finally:
            self._starts.release()
            with suppress(HoldfastError, StatusError):  # The periodic job tries again.
                self.revoke_unused_keys(mount.path)

    def renew_due(self) -> None:
        """Asks the mounter to replace dead mounts, and to take over those of an earlier mounter.

        Each of these mounts needs a new key, which only this process can issue.
        """
        with suppress(StatusError):  # The mounter is not running.
            self._renewals.start(self._list().due)

    def _renew(self, mount: pb.MountInfo) -> None:
        with self._in_flight.exclusive(mount.path):
            self._mount(mount, is_renewal=True)

    def close(self) -> None:
        self._renewals.close()

    def unpublish(self, request: pb.PublishedVolume) -> pb.Empty:
        """Unmounts. The key is revoked only after the mount has committed its changes."""
        require(volume_id=request.volume_id)
        request.path = _checked_path(request.path)
        with self._in_flight.exclusive(request.path, _RENEWAL_S):
            _call(self._mounter.Unmount, request, _CHANGE_S)
            # Ignore errors, which would keep the pod from ending. A periodic job retries.
            with suppress(HoldfastError, StatusError):
                self.revoke_unused_keys(request.path)
        return pb.Empty()

    def stats(self, request: pb.PublishedVolume) -> pb.VolumeStats:
        """Returns a volume's usage. It asks the cluster, because `statfs` on a mount can hang."""
        require(volume_id=request.volume_id, volume_path=request.path)
        mount = {it.path: it for it in self._list().mounts}.get(os.path.normpath(request.path))
        if mount is None or mount.volume_id != request.volume_id:
            raise NotFound(f"volume {request.volume_id!r} has no working mount at {request.path}")
        info, stats = self._cluster.volume(mount.volume_id).info(), pb.VolumeStats()
        nbytes, free_bytes, files, free_files = capacity(info)
        add, units = stats.usage.add, pb.VolumeUsage
        add(unit=units.BYTES, total=nbytes, used=info.used_bytes, available=free_bytes)
        add(unit=units.INODES, total=files, used=info.files, available=free_files)
        return stats

    def revoke_unused_keys(self, own_path: str = "") -> None:
        """Revokes this node's keys that no mount uses, and that no other call is about to use."""
        # The order of these three reads keeps a new key from being revoked. The call that created a
        # listed key either is still in flight, or has already passed the key to the mounter.
        keys = self._keys.list()
        pending = {self._keys.description(it) for it in self._in_flight.names() - {own_path}}
        used = {mount.key_id for mount in self._list().mounts}
        unused = (it for it in keys if it.id not in used and it.description not in pending)
        revoke(self._cluster, unused)

    def _list(self) -> pb.MountList:
        return _call(self._mounter.ListMounts, pb.Empty(), _LIST_S)


def _call(method: Callable[..., Response], request: object, deadline_s: float) -> Response:
    try:
        return method(request, timeout=deadline_s, wait_for_ready=True)
    except grpc.RpcError as error:
        raise StatusError(error.code(), f"this node's mounter: {error.details()}") from None


def _checked_path(path: str) -> str:
    if not path.startswith("/") or "\0" in path:
        raise InvalidArgument(f"target_path is {path!r}, it must be an absolute path")
    return os.path.normpath(path)
