"""The calls that show whether a healed cluster agrees on every key and can use it again."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from tests.chaos.client import BATCH_MAX, RecordingClient
from tests.chaos.history import Operation, SpaceSpec
from tests.chaos.world import FILLER, World

_CALL_DEADLINE_S = 10.0
_ATTEMPTS_MAX = 8
"""A client may still be backing off from a node that has returned."""
_RETRY_PAUSE_S = 0.5
_RETRYING_S = 60.0
"""No call is retried after this time, so that many broken keys do not prolong the run."""
_DEADLINE_S = 300.0

Call = Callable[[SpaceSpec, Sequence[str]], list[Operation]]


def make_final_calls(world: World) -> None:
    """Every client reads every key; then each key is deleted, put with new bytes and read.

    Raises TimeoutError if the cluster is too slow for that.
    """
    began_s = world.now()
    clients = world.clients
    for client in clients:
        client.deadline_s = _CALL_DEADLINE_S

    def insist(call: Call, space: SpaceSpec, keys: Sequence[str]) -> None:
        for _ in range(_ATTEMPTS_MAX):
            if world.now() > began_s + _DEADLINE_S:
                raise TimeoutError(f"the final calls did not end within {_DEADLINE_S:g} s")
            keys = [it.key for it in call(space, keys) if not it.acknowledged]
            if not keys or world.now() > began_s + _RETRYING_S:
                return
            world.hold(_RETRY_PAUSE_S)

    def put(client: RecordingClient, space: SpaceSpec, keys: Sequence[str]) -> list[Operation]:
        return client.put(space, keys, [world.keys.same_value(space, key) for key in keys])

    for number, (space, keys) in enumerate(_batches(world)):
        for client in clients:
            insist(client.exists, space, keys)
            insist(client.get, space, keys)
        writer, first_reader, second_reader = (
            clients[(number + offset) % len(clients)] for offset in range(3)
        )
        insist(writer.delete, space, keys)
        insist(first_reader.get, space, keys)
        for key in keys:
            world.keys.new_value(space, key)
        insist(partial(put, writer), space, keys)
        insist(second_reader.get, space, keys)
        if space == FILLER:  # All of its blocks together would fill the cluster again.
            insist(writer.delete, space, keys)


def _batches(world: World) -> list[tuple[SpaceSpec, list[str]]]:
    batches = []
    for space in world.all_spaces:
        keys = sorted({call.key for call in world.history if call.space == space.name})
        batches += [(space, keys[at : at + BATCH_MAX]) for at in range(0, len(keys), BATCH_MAX)]
    return batches
