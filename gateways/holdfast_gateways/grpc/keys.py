"""The methods on access keys."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from holdfast import AccessKey
from holdfast_gateways.grpc.messages import message_of, optional
from holdfast_gateways.runtime.rpc.service import Call, Methods
from holdfast_proto import storage_pb2 as pb


def _create(call: Call, request: pb.CreateKeyRequest) -> pb.AccessKey:
    key = call.client.cluster.keys.create(
        volumes=request.volumes or None,
        prefixes=request.prefixes or None,
        spaces=request.spaces or None,
        topics=request.topics or None,
        groups=request.groups or None,
        actions=request.actions or None,
        rules=request.rules or None,
        expires_in=optional(request, "expires_in_s"),
        description=request.description,
    )
    return _message(key)


def _list(call: Call, request: pb.ListKeysRequest) -> Iterator[pb.AccessKey]:
    return map(_message, call.client.cluster.keys.list())


def _revoke(call: Call, request: pb.RevokeKeyRequest) -> pb.Done:
    call.client.cluster.keys.revoke(request.id)
    return pb.Done()


def _message(key: AccessKey) -> pb.AccessKey:
    message = message_of(pb.AccessKey, replace(key, rules=()))
    message.rules.extend(map(str, key.rules))
    return message


METHODS: Methods = {"CreateKey": _create, "ListKeys": _list, "RevokeKey": _revoke}
