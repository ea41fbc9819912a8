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
from holdfast._events import Event, FunctionContext
from holdfast._functions.declaration import function
from holdfast._functions.registry import FunctionInfo, Functions
from holdfast._functions.triggers import Trigger, Triggers
from holdfast._gpu.gpu import Gpu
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
    Status,
)
from holdfast._kv.space import Space
from holdfast._limits import Limits, Timeouts
from holdfast._memory.region import Region
from holdfast._memory.segments import GpuReport, Segments
from holdfast._meta.admin import AdminClient
from holdfast._meta.audit.log import AuditLog
from holdfast._meta.audit.origin import on_behalf_of
from holdfast._meta.audit.values import (
    AuditPage,
    AuditRecord,
    AuditReport,
    AuditRetention,
    AuditSettings,
    AuditUsage,
)
from holdfast._meta.gateway_client import GatewayClient, GatewayInfo
from holdfast._meta.space_binding import FaultTolerance, Survival
from holdfast._meta.tls import Tls
from holdfast._meta.web_identity import WebIdentity
from holdfast._session import Transport
from holdfast._sql import SqlStats
from holdfast._streams.appending import StagedBatches
from holdfast._streams.consumer import Consumer
from holdfast._streams.streams import Streams
from holdfast._streams.topic import Topic
from holdfast._streams.values import (
    Appended,
    Fetched,
    GroupOffset,
    PartitionRange,
    Position,
    TopicInfo,
)
from holdfast._vectors.index import VectorIndex
from holdfast._vectors.values import Vector, VectorIndexInfo
from holdfast._volumes.access_keys import AccessKeys
from holdfast._volumes.access_rules import AccessRule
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
from holdfast._volumes.posix.cached import CachedPosix
from holdfast._volumes.posix.locks import FileLock, LockSession
from holdfast._volumes.posix.posix import Posix
from holdfast._volumes.posix.values import FileRef, FileStat, FileWrite, NameRef, StagedData
from holdfast._volumes.prefetch import PrefetchReport
from holdfast._volumes.reencoding import Reencoding
from holdfast._volumes.roles import Role, Roles, TokenExchange
from holdfast._volumes.sharing import Sharing, SharingStatus, SiteCopy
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
from holdfast.local_cluster import DaemonProcess, LocalCluster, LocalLayout, local
from holdfast_kvstore.errors import *
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.segments import Plane
from holdfast_kvstore.streams.records import Record, decode_batches, encode_batch

__all__ = [
    "AccessKey",
    "AccessKeys",
    "AccessRule",
    "AdminClient",
    "AlreadyExists",
    "Appended",
    "Attributes",
    "AuditLog",
    "AuditPage",
    "AuditRecord",
    "AuditReport",
    "AuditRetention",
    "AuditSettings",
    "AuditUsage",
    "BlockStat",
    "Busy",
    "CachedPosix",
    "Change",
    "ChangePage",
    "CheckReport",
    "Closed",
    "Cluster",
    "ConditionFailed",
    "ConfigInvalid",
    "Consumer",
    "Context",
    "Corrupt",
    "DaemonProcess",
    "DeadlineExceeded",
    "DeleteResult",
    "Entry",
    "Event",
    "ExistsResult",
    "Expired",
    "FailedPrecondition",
    "FaultTolerance",
    "Fetched",
    "ForkedError",
    "FunctionContext",
    "FunctionInfo",
    "Functions",
    "GatewayInfo",
    "GetResult",
    "Gpu",
    "GpuReport",
    "GroupOffset",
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
    "NotADirectory",
    "NotEmpty",
    "NotFound",
    "NotLeader",
    "OutcomeUnknown",
    "PackedKeys",
    "Part",
    "PartitionRange",
    "Pending",
    "PermissionDenied",
    "PinResult",
    "PinnedFile",
    "Plane",
    "Position",
    "PrefetchReport",
    "PutResult",
    "QuotaExceeded",
    "ReadableFile",
    "Reason",
    "Record",
    "Reencoding",
    "Region",
    "Role",
    "Roles",
    "Segments",
    "Sharing",
    "SharingStatus",
    "SiteCopy",
    "Space",
    "SpaceAio",
    "SpaceFutures",
    "SpaceMismatch",
    "SqlStats",
    "StaleEpoch",
    "StatResult",
    "Status",
    "StorageFull",
    "Streams",
    "Survival",
    "Timeouts",
    "Tls",
    "TokenExchange",
    "Topic",
    "TopicInfo",
    "Transport",
    "Trigger",
    "Triggers",
    "Unauthenticated",
    "Unavailable",
    "Unsupported",
    "Upload",
    "Vector",
    "VectorIndex",
    "VectorIndexInfo",
    "VersionSkew",
    "Volume",
    "VolumeAio",
    "VolumeBatch",
    "VolumeInfo",
    "WebIdentity",
    "WritableFile",
    "WrongCluster",
    "WrongNode",
    "connect",
    "decode_batches",
    "encode_batch",
    "function",
    "local",
    "on_behalf_of",
]
# These exist for the gateways. They stay importable, and the API reference leaves them out.
__all__ += [
    "CopySource",
    "FileLock",
    "FileRef",
    "FileStat",
    "FileWrite",
    "GatewayClient",
    "LockSession",
    "NameRef",
    "ObjectDelete",
    "ObjectInfo",
    "ObjectPage",
    "ObjectPut",
    "ObjectSettings",
    "ObjectUploads",
    "ObjectWriter",
    "Objects",
    "PartInfo",
    "Posix",
    "StagedBatches",
    "StagedData",
    "UploadInfo",
]
