"""Lets the handlers of requests on partitions work with names where clients send topic ids."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TypeVar

from kio.schema.errors import ErrorCode

from holdfast.errors import HoldfastError
from holdfast_gateways.kafka.codec import Request, Response
from holdfast_gateways.kafka.errors import KafkaError
from holdfast_gateways.kafka.session import Call

Result = TypeVar("Result", bound=Response | None)
_SIGNS_OF_DELETION = (ErrorCode.unknown_topic_or_partition, ErrorCode.offset_out_of_range)


def with_topic_ids(
    handler: Callable[[Call, Request], Awaitable[Result]],
) -> Callable[[Call, Request], Awaitable[Result]]:
    """Wraps a handler that expects topic names, so that it also serves requests with topic ids.

    For an unknown id, `handler` gets an invalid name, which is refused before any cluster call.
    """

    async def handle(call: Call, request: Request) -> Result:
        topics = getattr(request, "topic_data", None) or getattr(request, "topics", None)
        if not topics or not hasattr(topics[0], "topic_id"):
            return await handler(call, request)
        resolve = call.session.topic_names.resolve
        failure: Exception = KafkaError(ErrorCode.unknown_topic_id)
        try:
            names = await resolve({it.topic_id for it in topics}, call.run)
        except HoldfastError as error:
            names, failure = {}, error
        for it in topics:
            it.name = it.topic = names.get(it.topic_id) or f"id:{it.topic_id.hex()}"
        if (response := await handler(call, request)) is None:
            return response
        ids, failed = {it.name: it.topic_id for it in topics}, []
        for entry in response.get("responses") or response.get("topics") or ():
            uuid = entry["topic_id"] = ids[entry["name"]]
            partitions = entry["partitions"]
            failed += [
                (uuid, it) for it in partitions if it.get("error_code") in _SIGNS_OF_DELETION
            ]
        if doubted := {uuid for uuid, _ in failed if uuid in names}:
            with suppress(HoldfastError):
                names = await resolve(doubted, call.run, is_fresh=True)
        for uuid, partition in failed:
            if uuid not in names:
                partition.update(call.failed(failure))
        return response

    return handle
