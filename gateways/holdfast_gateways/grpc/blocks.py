"""The methods on KV blocks."""

from __future__ import annotations

from holdfast import KeyResults, Space, Status
from holdfast.errors import Busy, InvalidArgument
from holdfast_gateways.grpc.messages import check_data_size
from holdfast_gateways.runtime.rpc.service import Call, Methods
from holdfast_proto import storage_pb2 as pb

_STATUSES = {status.value: pb.BlocksReply.Status.Value(status.name) for status in Status}
_ADVICE = "send fewer keys in each call"


def _open(call: Call, request: pb.SpaceRequest) -> pb.Space:
    space = call.client.cluster.space(
        request.space,
        block_bytes=request.block_bytes or None,
        redundancy=request.redundancy or None,
        ttl=request.ttl_s or None,
        priority=request.priority or None,
        fingerprint=request.fingerprint,
        storage_class=request.storage_class or None,
        write_quorum=request.write_quorum or None,
        create=request.create,
        force=request.force,
    )
    call.client.spaces.keep(request.space, space)
    return pb.Space(
        name=space.name,
        block_bytes=space.block_bytes,
        redundancy=space.redundancy,
        storage_class=space.storage_class,
        ttl_s=space.ttl,
        priority=space.priority,
        fingerprint=space.fingerprint,
        write_quorum=space.write_quorum,
    )


def _put(call: Call, request: pb.PutBlocksRequest) -> pb.BlocksReply:
    keys, blocks = list(request.keys), list(request.blocks)
    if len(keys) != len(blocks):
        raise InvalidArgument(f"the call has {len(keys)} keys and {len(blocks)} blocks")
    check_data_size(sum(map(len, blocks)), _ADVICE)

    def put(space: Space) -> pb.BlocksReply:
        for index, block in enumerate(blocks):
            if len(block) != space.block_bytes:
                raise InvalidArgument(
                    f"block {index} has {len(block)} bytes, and the blocks of space "
                    f"{space.name!r} have {space.block_bytes}"
                )
        if not keys:
            return pb.BlocksReply()
        with space.register(b"".join(blocks)) as region:
            return _reply(space.put(keys, region.blocks(), request.first_position))

    return call.client.spaces.run(request.space, put)


def _get(call: Call, request: pb.BlocksRequest) -> pb.BlocksReply:
    keys = list(request.keys)

    def get(space: Space) -> pb.BlocksReply:
        size = space.block_bytes
        check_data_size(len(keys) * size, _ADVICE)
        if not keys:
            return pb.BlocksReply()
        memory = memoryview(bytearray(len(keys) * size))
        with space.register(memory) as region:
            result = space.get(keys, region.blocks())
        reply = _reply(result)
        for index, status in enumerate(result.raw):
            length = size if status == Status.HIT else 0
            reply.blocks.append(bytes(memory[index * size :][:length]))
        return reply

    return call.client.spaces.run(request.space, get)


def _match(call: Call, request: pb.BlocksRequest) -> pb.MatchBlocksReply:
    count = call.client.spaces.run(request.space, lambda space: space.match(list(request.keys)))
    return pb.MatchBlocksReply(count=count)


def _reply(result: KeyResults) -> pb.BlocksReply:
    if result.count_of(Status.BUSY) == len(result):
        raise Busy("the data nodes are busy, or the tenant has reached a limit: retry later")
    return pb.BlocksReply(statuses=[_STATUSES[status] for status in result.raw])


METHODS: Methods = {"OpenSpace": _open, "PutBlocks": _put, "GetBlocks": _get, "MatchBlocks": _match}
