"""The check of `holdfast validate` for this gateway."""

from __future__ import annotations

import os
from pathlib import Path

import grpc

from holdfast import Tls
from holdfast.errors import Unavailable
from holdfast_gateways.runtime.checks import (
    BLOCK_BYTES,
    FILE_BYTES,
    SPACE,
    GatewayTarget,
    expect_equal,
)
from holdfast_proto import storage_pb2 as pb
from holdfast_proto.storage_pb2_grpc import StorageStub


def check(target: GatewayTarget) -> str:
    """Stores and reads a block and a file."""
    options = [("grpc.enable_http_proxy", 0)]
    channel = (
        grpc.secure_channel(target.address, Tls(Path(target.ca_file)).credentials(), options)
        if target.ca_file
        else grpc.insecure_channel(target.address, options)
    )
    try:
        with channel:
            return _grpc_calls(StorageStub(channel), target)
    except grpc.RpcError as error:
        raise Unavailable(f"{error.code().name}: {error.details()}") from None


def _grpc_calls(stub: StorageStub, target: GatewayTarget) -> str:
    tenant, volume = target.tenant, target.volume
    metadata = (("authorization", f"Bearer {tenant.key}"), ("holdfast-tenant", tenant.name))
    # The gateway's own calls to the cluster should time out first, because they name the cause.
    timeout = 2 * tenant.deadline_s
    keys, blocks = [os.urandom(16)], [os.urandom(BLOCK_BYTES)]
    put = pb.PutBlocksRequest(space=SPACE, keys=keys, blocks=blocks)
    (status,) = stub.PutBlocks(put, timeout, metadata).statuses
    if status != pb.BlocksReply.STORED:
        raise Unavailable(f"PutBlocks returned {pb.BlocksReply.Status.Name(status)}")
    got = stub.GetBlocks(pb.BlocksRequest(space=SPACE, keys=keys), timeout, metadata)
    expect_equal("the block", list(got.blocks), blocks)
    if volume is None:
        return "blocks work"
    path, content = os.urandom(8).hex(), os.urandom(FILE_BYTES)
    stub.Put(pb.PutRequest(volume=volume.name, path=path, data=content), timeout, metadata)
    expect_equal("the file in the volume", volume.get(path), content)
    read = stub.Get(pb.GetRequest(volume=volume.name, path=path), timeout, metadata)
    expect_equal("the file", read.data, content)
    return "blocks and files work"
