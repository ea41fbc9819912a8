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

from typing import TYPE_CHECKING

from holdfast_kvstore.errors import *
from holdfast_kvstore.runtime.lazy_exports import lazy_exports as _lazy_exports

_EXPORTS = {
    "._access.keys": "AccessKey AccessKeys",
    "._access.roles": "Role Roles TokenExchange",
    "._access.rules": "AccessRule",
    "._cluster": "Cluster",
    "._connect": "connect",
    "._context": "Context",
    "._events": "Event FunctionContext",
    "._functions.declaration": "function",
    "._functions.registry": "FunctionInfo Functions",
    "._functions.triggers": "Trigger Triggers",
    "._gpu.gpu": "Gpu",
    "._kv.aio": "SpaceAio",
    "._kv.futures": "SpaceFutures",
    "._kv.keys": "Keys PackedKeys",
    "._kv.pending": "Pending",
    "._kv.results": "BlockStat DeleteResult ExistsResult GetResult KeyResults PinResult "
    "PutResult StatResult Status",
    "._kv.retentions": "Retention",
    "._kv.space": "Space",
    "._limits": "Limits Timeouts",
    "._memory.region": "Region",
    "._memory.segments": "GpuReport Segments",
    "._meta.admin": "AdminClient",
    "._meta.audit.log": "AuditLog",
    "._meta.audit.origin": "on_behalf_of",
    "._meta.audit.values": "AuditPage AuditRecord AuditReport AuditRetention AuditSettings "
    "AuditUsage",
    "._meta.gateway_client": "GatewayClient GatewayInfo",
    "._meta.space_binding": "FaultTolerance",
    "._meta.tls": "Tls",
    "._meta.web_identity": "WebIdentity",
    "._session": "Transport",
    "._sql": "SqlStats",
    "._streams.appending": "StagedBatches",
    "._streams.consumer": "Consumer",
    "._streams.fetching": "FetchByTime",
    "._streams.streams": "Streams",
    "._streams.topic": "Topic",
    "._streams.values": (
        "Appended Fetched GroupOffset PartitionRange PipelinedBatch Position TableProgress "
        "TopicInfo"
    ),
    "._vectors.index": "VectorIndex",
    "._vectors.values": "Vector VectorIndexInfo",
    "._volumes.batch": "VolumeBatch",
    "._volumes.data.pinned": "PinnedFile",
    "._volumes.differences": "Diff DiffPage Difference MergeReport",
    "._volumes.objects.copying": "CopySource",
    "._volumes.objects.objects": "Objects",
    "._volumes.objects.uploads": "ObjectUploads",
    "._volumes.objects.values": "LifecycleRule ObjectDelete ObjectInfo ObjectPage ObjectPut "
    "ObjectSettings PartInfo UploadInfo",
    "._volumes.objects.writer": "ObjectWriter",
    "._volumes.open_files": "ReadableFile WritableFile",
    "._volumes.operations": "Attributes",
    "._volumes.posix.cached": "CachedPosix",
    "._volumes.posix.locks": "FileLock LockSession",
    "._volumes.posix.posix": "Posix",
    "._volumes.posix.values": "EntryRef FileRef FileStat FileWrite NameRef StagedData",
    "._volumes.prefetch": "PrefetchReport",
    "._volumes.reencoding": "Reencoding",
    "._volumes.sharing": "Sharing SharingStatus SiteCopy",
    "._volumes.uploads": "Upload",
    "._volumes.values": "Change ChangePage CheckReport Entry ListPage Part VolumeInfo",
    "._volumes.volume": "Volume VolumeAio",
    ".local_cluster": "DaemonProcess LocalCluster LocalLayout local",
    "holdfast_kvstore.reasons": "Reason",
    "holdfast_kvstore.segments": "Plane",
    "holdfast_kvstore.streams.records": "Record decode_batches encode_batch",
}
"""The names that are imported at first use, by module. Type checkers read the imports below."""

if TYPE_CHECKING:
    from holdfast._access.keys import AccessKey, AccessKeys
    from holdfast._access.roles import Role, Roles, TokenExchange
    from holdfast._access.rules import AccessRule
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
    from holdfast._kv.retentions import Retention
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
    from holdfast._meta.space_binding import FaultTolerance
    from holdfast._meta.tls import Tls
    from holdfast._meta.web_identity import WebIdentity
    from holdfast._session import Transport
    from holdfast._sql import SqlStats
    from holdfast._streams.appending import StagedBatches
    from holdfast._streams.consumer import Consumer
    from holdfast._streams.fetching import FetchByTime
    from holdfast._streams.streams import Streams
    from holdfast._streams.topic import Topic
    from holdfast._streams.values import (
        Appended,
        Fetched,
        GroupOffset,
        PartitionRange,
        PipelinedBatch,
        Position,
        TableProgress,
        TopicInfo,
    )
    from holdfast._vectors.index import VectorIndex
    from holdfast._vectors.values import Vector, VectorIndexInfo
    from holdfast._volumes.batch import VolumeBatch
    from holdfast._volumes.data.pinned import PinnedFile
    from holdfast._volumes.differences import Diff, Difference, DiffPage, MergeReport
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
    from holdfast._volumes.posix.values import (
        EntryRef,
        FileRef,
        FileStat,
        FileWrite,
        NameRef,
        StagedData,
    )
    from holdfast._volumes.prefetch import PrefetchReport
    from holdfast._volumes.reencoding import Reencoding
    from holdfast._volumes.sharing import Sharing, SharingStatus, SiteCopy
    from holdfast._volumes.uploads import Upload
    from holdfast._volumes.values import (
        Change,
        ChangePage,
        CheckReport,
        Entry,
        ListPage,
        Part,
        VolumeInfo,
    )
    from holdfast._volumes.volume import Volume, VolumeAio
    from holdfast.local_cluster import DaemonProcess, LocalCluster, LocalLayout, local
    from holdfast_kvstore.reasons import Reason
    from holdfast_kvstore.segments import Plane
    from holdfast_kvstore.streams.records import Record, decode_batches, encode_batch
else:
    __getattr__, __dir__ = _lazy_exports(__name__, _EXPORTS)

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
    "Diff",
    "DiffPage",
    "Difference",
    "Entry",
    "Event",
    "ExistsResult",
    "Expired",
    "FailedPrecondition",
    "FaultTolerance",
    "FetchByTime",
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
    "MergeConflict",
    "MergeReport",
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
    "PipelinedBatch",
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
    "Retention",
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
    "TableProgress",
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
    "EntryRef",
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
