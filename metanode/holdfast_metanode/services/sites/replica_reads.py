"""Serves the snapshots in this site's replica while their home is unreachable."""

from __future__ import annotations

from holdfast_kvstore.errors import HoldfastError
from holdfast_kvstore.reasons import Reason, reason_of
from holdfast_metanode.commands.files.batch import set_error
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.namespace.reads import Reads
from holdfast_metanode.state.sites import records
from holdfast_metanode.store.interface import Reader
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb

_Kind = ns.ReadOperation
_KINDS = (_Kind.STAT, _Kind.OPEN, _Kind.LIST, _Kind.VERSIONS)
_BYTES_MAX = 4 << 20
_WORK_MAX = 4000


def describe_snapshot(
    reader: Reader, volume: ns.VolumeRecord, request: ns.VolumeRequest
) -> ns.VolumeRecord | None:
    """Returns the snapshot that a request names, if the replica has it. Ids are between sites."""
    for snapshot in _snapshots(reader, volume.id).values():
        if request.name == f"{volume.name}@{snapshot.snapshot}" and request.id in (0, snapshot.id):
            return snapshot
    return None


def waiting_reads(
    call: pb.SiteCall, reply: pb.SiteReply
) -> list[tuple[ns.ReadOperation, ns.OperationResult]]:
    """Returns the reads of snapshots that the gateway could not answer."""
    return [
        (operation, result)
        for operation, result in zip(call.read.operations, reply.batch.results, strict=False)
        if operation.volume != call.volume
        and operation.kind in _KINDS
        and reason_of(result.error.details) is Reason.WAIT
    ]


def answer_reads(
    reader: Reader,
    caller: Caller,
    volume_id: int,
    waiting: list[tuple[ns.ReadOperation, ns.OperationResult]],
) -> None:
    """Replaces results. The client sends those again that are left when the limits are reached."""
    snapshots, reads, nbytes = _snapshots(reader, volume_id), Reads(reader, caller), 0
    for operation, result in waiting:
        if operation.volume not in snapshots or nbytes > _BYTES_MAX or reads.work > _WORK_MAX:
            continue
        reads.admit(snapshots[operation.volume])
        result.Clear()
        try:
            reads.run(operation, result)
        except HoldfastError as error:
            set_error(result, error)
        nbytes += result.ByteSize()


def _snapshots(reader: Reader, volume_id: int) -> dict[int, ns.VolumeRecord]:
    """Returns none of a volume whose home must record every read."""
    replica = records.replica_of(reader, volume_id)
    if not replica.HasField("head") or replica.head.record.audit == "all":
        return {}
    return {snapshot.id: snapshot for snapshot in replica.snapshots}
