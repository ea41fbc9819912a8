"""The Holdfast client: KV cache outside the GPU, and volumes of files and objects.

    import holdfast

    with holdfast.connect("127.0.0.1:7300", tenant="demo", key=key) as cluster:
        space = cluster.space("llama-3-8b", block_bytes=1 << 20, create=True)
        region = space.allocate(64 << 20)
        space.put(keys, region.blocks(indices=range(len(keys))))
        found = space.match(keys)
        space.get(keys[:found], region.blocks(indices=range(found)))

        volume = cluster.volume("datasets", create=True)
        volume.put("a/b.bin", b"bytes")

`holdfast.local()` starts a cluster on this machine for notebooks and tests. `AdminClient` makes
the calls of operators.
"""

from holdfast._cluster import Cluster
from holdfast._connect import connect
from holdfast._context import Context
from holdfast._kv.aio import SpaceAio
from holdfast._kv.futures import SpaceFutures
from holdfast._kv.keys import Keys, PackedKeys
from holdfast._kv.pending import Pending
from holdfast._kv.results import (
    BlockStat,
    DeleteResult,
    ExistsResult,
    GetResult,
    KeyResults,
    PinResult,
    PutResult,
    StatResult,
)
from holdfast._kv.space import Space
from holdfast._kv.status import Status
from holdfast._limits import Limits, Timeouts
from holdfast._memory.region import Region
from holdfast._memory.segments import Segments
from holdfast._meta.admin import AdminClient
from holdfast._meta.audit.log import AuditLog
from holdfast._meta.audit.origin import on_behalf_of
from holdfast._meta.audit.values import (
    AuditPage,
    AuditRecord,
    AuditReport,
    AuditRetention,
    AuditUsage,
)
from holdfast._meta.fault_tolerance import FaultTolerance, Survival
from holdfast._meta.gateway_client import GatewayClient
from holdfast._meta.tls import Tls
from holdfast._session import Transport
from holdfast._volumes.access_keys import AccessKeys
from holdfast._volumes.aio import VolumeAio
from holdfast._volumes.batch import VolumeBatch
from holdfast._volumes.data.pinned import PinnedFile
from holdfast._volumes.objects.copying import CopySource
from holdfast._volumes.objects.objects import Objects
from holdfast._volumes.objects.uploads import ObjectUploads
from holdfast._volumes.objects.values import (
    LifecycleRule,
    ObjectDelete,
    ObjectInfo,
    ObjectPage,
    ObjectPut,
    ObjectSettings,
    PartInfo,
    UploadInfo,
)
from holdfast._volumes.objects.writer import ObjectWriter
from holdfast._volumes.open_files import ReadableFile, WritableFile
from holdfast._volumes.operations import Attributes
from holdfast._volumes.posix.locks import FileLock, LockSession
from holdfast._volumes.posix.posix import Posix
from holdfast._volumes.posix.values import FileRef, FileStat, FileWrite, NameRef, StagedData
from holdfast._volumes.uploads import Upload
from holdfast._volumes.values import (
    AccessKey,
    Change,
    ChangePage,
    CheckReport,
    Entry,
    ListPage,
    Part,
    VolumeInfo,
)
from holdfast._volumes.volume import Volume
from holdfast.errors import (
    AlreadyExists,
    Busy,
    Closed,
    ConditionFailed,
    ConfigInvalid,
    Corrupt,
    DeadlineExceeded,
    Expired,
    FailedPrecondition,
    ForkedError,
    HoldfastError,
    Internal,
    InvalidArgument,
    IsADirectory,
    NotADirectory,
    NotEmpty,
    NotFound,
    NotLeader,
    OutcomeUnknown,
    PermissionDenied,
    QuotaExceeded,
    SpaceMismatch,
    StaleEpoch,
    StorageFull,
    Unauthenticated,
    Unavailable,
    Unsupported,
    VersionSkew,
    WrongCluster,
    WrongNode,
)
from holdfast.local_cluster import DaemonProcess, LocalCluster, LocalLayout, local
from holdfast_kvstore.segments import Plane

__all__ = [
    "AccessKey",
    "AccessKeys",
    "AdminClient",
    "AlreadyExists",
    "Attributes",
    "AuditLog",
    "AuditPage",
    "AuditRecord",
    "AuditReport",
    "AuditRetention",
    "AuditUsage",
    "BlockStat",
    "Busy",
    "Change",
    "ChangePage",
    "CheckReport",
    "Closed",
    "Cluster",
    "ConditionFailed",
    "ConfigInvalid",
    "Context",
    "CopySource",
    "Corrupt",
    "DaemonProcess",
    "DeadlineExceeded",
    "DeleteResult",
    "Entry",
    "ExistsResult",
    "Expired",
    "FailedPrecondition",
    "FaultTolerance",
    "FileLock",
    "FileRef",
    "FileStat",
    "FileWrite",
    "ForkedError",
    "GatewayClient",
    "GetResult",
    "HoldfastError",
    "Internal",
    "InvalidArgument",
    "IsADirectory",
    "KeyResults",
    "Keys",
    "LifecycleRule",
    "Limits",
    "ListPage",
    "LocalCluster",
    "LocalLayout",
    "LockSession",
    "NameRef",
    "NotADirectory",
    "NotEmpty",
    "NotFound",
    "NotLeader",
    "ObjectDelete",
    "ObjectInfo",
    "ObjectPage",
    "ObjectPut",
    "ObjectSettings",
    "ObjectUploads",
    "ObjectWriter",
    "Objects",
    "OutcomeUnknown",
    "PackedKeys",
    "Part",
    "PartInfo",
    "Pending",
    "PermissionDenied",
    "PinResult",
    "PinnedFile",
    "Plane",
    "Posix",
    "PutResult",
    "QuotaExceeded",
    "ReadableFile",
    "Region",
    "Segments",
    "Space",
    "SpaceAio",
    "SpaceFutures",
    "SpaceMismatch",
    "StagedData",
    "StaleEpoch",
    "StatResult",
    "Status",
    "StorageFull",
    "Survival",
    "Timeouts",
    "Tls",
    "Transport",
    "Unauthenticated",
    "Unavailable",
    "Unsupported",
    "Upload",
    "UploadInfo",
    "VersionSkew",
    "Volume",
    "VolumeAio",
    "VolumeBatch",
    "VolumeInfo",
    "WritableFile",
    "WrongCluster",
    "WrongNode",
    "connect",
    "local",
    "on_behalf_of",
]
