"""Checks and translates the parts of requests that several methods share."""

from __future__ import annotations

import re
from collections.abc import Mapping

from holdfast import Cluster, Volume
from holdfast.errors import InvalidArgument, NotFound
from holdfast_kvstore.objects.limits import MOUNT_MEMORY_BYTES_MIN
from holdfast_kvstore.objects.names import shortened
from holdfast_proto import csi_pb2 as pb

READ_ONLY = "--read-only"
_SWITCHES = {"ro": READ_ONLY, "write-back": "--write-back"}
_IMPLIED = ("rw", "noatime", "nodev", "nosuid")
_DURATION = re.compile(r"(timeout|lock-lease|name-cache)=([1-9][0-9]{0,2})([sm])")
_DURATION_S_MAX = 600
_MEMORY = re.compile(r"memory=([1-9][0-9]{0,5})([MG])iB")
_ID = re.compile(r"(uid|gid)=(0|[1-9][0-9]{0,9})")
_ID_MAX = 2**32 - 2
_READER_MODES = (pb.AccessMode.SINGLE_NODE_READER_ONLY, pb.AccessMode.MULTI_NODE_READER_ONLY)
_ADDED_BY_KUBERNETES = ("csi.storage.k8s.io/", "storage.kubernetes.io/")


def require(**fields: object) -> None:
    """Raises InvalidArgument if one of a request's fields is empty."""
    for name, value in fields.items():
        if not value:
            raise InvalidArgument(f"the request has no {name}")


def check_names(what: str, given: Mapping[str, str], *known: str) -> None:
    """Raises InvalidArgument for a parameter or attribute that would have no effect."""
    for name in given:
        if name not in known and not name.startswith(_ADDED_BY_KUBERNETES):
            raise InvalidArgument(
                f"the {what} {shortened(name)} is unknown: the driver takes "
                f"{', '.join(known) or 'none'}"
            )


def open_volume(cluster: Cluster, name: str) -> Volume:
    """Opens a volume or snapshot. Ids are opaque to Kubernetes, so an invalid one is NotFound."""
    try:
        return cluster.volume(name)
    except InvalidArgument as error:
        raise NotFound(error.message) from None


def mount_arguments(capability: pb.VolumeCapability, *, read_only: bool = False) -> list[str]:
    """Returns the options of `holdfast mount`, sorted. Raises InvalidArgument."""
    mode = capability.access_mode.mode
    if not capability.HasField("mount"):
        raise InvalidArgument("a volume can only be mounted: use volumeMode Filesystem")
    if not pb.AccessMode.UNKNOWN < mode <= pb.AccessMode.MULTI_NODE_MULTI_WRITER:
        raise InvalidArgument(f"the access mode {mode} is not supported")
    if capability.mount.fs_type not in ("", "holdfast"):
        raise InvalidArgument(f"fsType is {shortened(capability.mount.fs_type)}: leave it out")
    arguments = {"ro": READ_ONLY} if read_only or mode in _READER_MODES else {}
    for option in (it for flag in capability.mount.mount_flags for it in flag.split(",")):
        found, size = _DURATION.fullmatch(option), _MEMORY.fullmatch(option)
        if found and (seconds := int(found[2]) * (60 if found[3] == "m" else 1)) <= _DURATION_S_MAX:
            arguments[found[1]] = f"--{found[1]}={seconds}s"
        elif size and int(size[1]) << (20 if size[2] == "M" else 30) >= MOUNT_MEMORY_BYTES_MIN:
            arguments["memory"] = f"--{option}"
        elif (owner := _ID.fullmatch(option)) and int(owner[2]) <= _ID_MAX:
            arguments[owner[1]] = f"--{option}"
        elif option in _SWITCHES:
            arguments[option] = _SWITCHES[option]
        elif option not in _IMPLIED:
            raise InvalidArgument(  # The value is omitted, as it might be a secret.
                f"the mount option {shortened(option.partition('=')[0])} is not valid: use ro, "
                "write-back, uid=NUMBER, gid=NUMBER, timeout=TIME, lock-lease=TIME, "
                "name-cache=TIME or memory=SIZE, with a TIME from 1s to 10m and a SIZE from 256MiB"
            )
    return sorted(arguments.values())


def fs_group_of(capability: pb.VolumeCapability) -> int | None:
    """Returns the pod's `fsGroup`, if it has one. Raises InvalidArgument."""
    if not (group := capability.mount.volume_mount_group):
        return None
    if not _ID.fullmatch(f"gid={group}") or int(group) > _ID_MAX:
        raise InvalidArgument(f"volume_mount_group is {shortened(group)}, it must be a group's id")
    return int(group)
