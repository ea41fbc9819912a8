"""The methods on many files at once."""

from __future__ import annotations

from collections.abc import Iterable

import grpc

from holdfast import Entry, VolumeBatch
from holdfast.errors import HoldfastError, InvalidArgument
from holdfast_gateways.grpc.messages import attributes_of, check_data_size, message_of
from holdfast_gateways.runtime.rpc.service import Call, Methods
from holdfast_proto import storage_pb2 as pb

FILES_MAX = 1000
GET_BYTES_MAX = 3_000_000
"""The most data in a reply. It leaves room for errors within gRPC's default limit of 4 MiB."""


def _put(call: Call, request: pb.BatchPutRequest) -> pb.BatchReply:
    batch = _batch(call, request.volume, len(request.files))
    files = [(file.path, file.data) for file in request.files]
    check_data_size(sum(len(data) for _, data in files), "send fewer files, or call PutStream")
    attributes = attributes_of(request.attributes)
    return _reply(
        batch.put(files, if_absent=request.if_absent, return_exceptions=True, **attributes)
    )


def _get(call: Call, request: pb.BatchRequest) -> pb.BatchReply:
    batch = _batch(call, request.volume, len(request.paths))
    return _reply(batch.get(request.paths, bytes_max=GET_BYTES_MAX, return_exceptions=True))


def _stat(call: Call, request: pb.BatchRequest) -> pb.BatchReply:
    batch = _batch(call, request.volume, len(request.paths))
    return _reply(batch.stat(request.paths, return_exceptions=True))


def _delete(call: Call, request: pb.BatchDeleteRequest) -> pb.BatchReply:
    batch = _batch(call, request.volume, len(request.paths))
    return _reply(batch.delete(request.paths, recursive=request.recursive, return_exceptions=True))


def _batch(call: Call, volume: str, files: int) -> VolumeBatch:
    if files > FILES_MAX:
        raise InvalidArgument(f"the batch has {files} files, and the limit is {FILES_MAX}")
    # Open a fresh handle. In a batch, a stale cached handle would give an error for each file
    # instead of raising, so `Handles.run` would not retry.
    return call.client.volumes.open(volume).batch


def _reply(outcomes: Iterable[Entry | bytes | HoldfastError | None]) -> pb.BatchReply:
    reply = pb.BatchReply()
    for outcome in outcomes:
        result = reply.results.add()
        if isinstance(outcome, HoldfastError):
            result.error.status = grpc.StatusCode[outcome.grpc_status].value[0]
            result.error.code, result.error.message = outcome.code, outcome.message
        elif isinstance(outcome, Entry):
            result.entry.CopyFrom(message_of(pb.Entry, outcome))
        elif outcome is not None:
            result.data = outcome
    return reply


METHODS: Methods = {"BatchPut": _put, "BatchGet": _get, "BatchStat": _stat, "BatchDelete": _delete}
