"""Validates the arguments of a space's calls and maps their outcomes to results."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar

from holdfast._gpu.gpu import array_regions, register_array
from holdfast._kv.call import Call
from holdfast._kv.device_calls import ArrayCall, verified
from holdfast._kv.keys import Keys, NativeKeys, native_keys
from holdfast._kv.results import (
    BlockStat,
    DeleteResult,
    ExistsResult,
    GetResult,
    PinResult,
    PutResult,
    StatResult,
)
from holdfast._kv.retentions import Page, holder_name, page_of
from holdfast._memory.device_arrays import is_device_array
from holdfast._memory.segments import BlockMemory, DeviceSegments, Segments
from holdfast._meta.space_binding import SpaceBinding
from holdfast._session import Session
from holdfast.errors import InvalidArgument
from holdfast_kvstore.checks import check_deadline, check_integer, checked_ms
from holdfast_native import OperationKind
from holdfast_native import Segments as NativeSegments

R = TypeVar("R")
_UINT32_MAX = 2**32 - 1
_RETAIN_MS_MAX = 3_600_000
_LISTS, _RELEASES = 0, 1
_TOUCHES, _PREFETCHES, _MATCHES, _PROMPT = 1, 2, 3, 4
"""The lookup modes of the block protocol. They differ in their side effects on the data node."""


class SpaceCalls:
    """Builds the `Call` for each operation of `Space`. Every method may raise Closed, ForkedError,
    NotFound (the space was deleted) or InvalidArgument, before anything is sent."""

    def __init__(self, session: Session, binding: SpaceBinding) -> None:
        self._session = session
        self._binding = binding
        self._native = session.native
        self._number = binding.number
        self._block_bytes = binding.block_bytes
        self._observe = session.observe
        self.get_ms = _milliseconds("get_s", session.timeouts.get_s)
        self._put_ms = _milliseconds("put_s", session.timeouts.put_s)

    def match(self, keys: Keys, prefetch: bool, deadline: float | None) -> Call[int]:
        mode = _MATCHES if prefetch else _PROMPT
        return self._read_call(OperationKind.EXISTS, keys, deadline, self._counted_prefix, mode)

    def exists(self, keys: Keys, prompt: bool, deadline: float | None) -> Call[ExistsResult]:
        mode = _PROMPT if prompt else 0
        return self._read_call(OperationKind.EXISTS, keys, deadline, ExistsResult, mode)

    def count_prompt(self, blocks: int, hit_blocks: int) -> None:
        check_integer("blocks", blocks, 0, _UINT32_MAX)
        check_integer("hit_blocks", hit_blocks, 0, blocks)
        self._session.check_usable()
        self._session.prompts.add(self._number, int(blocks), int(hit_blocks))

    def _counted_prefix(self, raw: bytes, reasons: Mapping[str, int]) -> int:
        prefix = ExistsResult(raw, reasons).prefix
        if "cancelled" not in reasons:
            self._session.prompts.add(self._number, len(raw), prefix)
        return prefix

    def touch(self, keys: Keys, deadline: float | None) -> Call[ExistsResult]:
        return self._read_call(OperationKind.EXISTS, keys, deadline, ExistsResult, _TOUCHES)

    def prefetch(self, keys: Keys, deadline: float | None) -> Call[ExistsResult]:
        return self._read_call(OperationKind.EXISTS, keys, deadline, ExistsResult, _PREFETCHES)

    def get(self, keys: Keys, memory: BlockMemory, deadline: float | None) -> Call[GetResult]:
        ready = self._prepared(keys)
        segments = self._checked(len(ready), memory)
        deadline_ms = _deadline_ms(deadline, self.get_ms)
        call = self._call(OperationKind.GET, ready, segments._native, 0, deadline_ms, GetResult)
        if isinstance(segments, DeviceSegments):
            return self._on_arrays(call, segments) or verified(call, segments, self._session)
        return call

    def put(
        self, keys: Keys, memory: BlockMemory, first_position: int, deadline: float | None
    ) -> Call[PutResult]:
        ready = self._prepared(keys)
        segments = self._checked(len(ready), memory)
        check_integer("first_position", first_position, 0, _UINT32_MAX - len(ready))
        deadline_ms = _deadline_ms(deadline, self._put_ms)
        native = segments._native
        call = self._call(OperationKind.PUT, ready, native, first_position, deadline_ms, PutResult)
        if isinstance(segments, DeviceSegments):
            return self._on_arrays(call, segments) or call
        return call

    def pin(self, keys: Keys, seconds: float, deadline: float | None) -> Call[PinResult]:
        return self._pin_call(keys, _milliseconds("seconds", seconds), None, deadline)

    def retain(
        self, keys: Keys, seconds: float, holder: str, deadline: float | None
    ) -> Call[PinResult]:
        duration_ms = max(1, checked_ms("seconds", seconds, _RETAIN_MS_MAX))
        if not seconds:
            raise InvalidArgument("seconds is 0, it must be above 0: `release` ends a retention")
        return self._pin_call(keys, duration_ms, holder_name(holder), deadline)

    def release(self, keys: Keys, holder: str, deadline: float | None) -> Call[PinResult]:
        return self._pin_call(keys, 0, holder_name(holder), deadline)

    def retentions(self, first: bytes, deadline: float | None) -> Call[Page]:
        return self._retentions_call(_LISTS, first, deadline)

    def release_all(self, holder: str, deadline: float | None) -> Call[Page]:
        return self._retentions_call(_RELEASES, holder_name(holder), deadline)

    def delete(self, keys: Keys, deadline: float | None) -> Call[DeleteResult]:
        ready = self._prepared(keys)
        deadline_ms = _deadline_ms(deadline, self._put_ms)
        return self._call(OperationKind.DELETE, ready, None, 0, deadline_ms, DeleteResult)

    def stat(self, keys: Keys, deadline: float | None) -> Call[StatResult]:
        return self._read_call(OperationKind.STAT, keys, deadline, _stat_result)

    def _read_call(
        self,
        kind: int,
        keys: Keys,
        deadline: float | None,
        result_of: Callable[..., R],
        argument: int = 0,
    ) -> Call[R]:
        ready = self._prepared(keys)
        deadline_ms = _deadline_ms(deadline, self.get_ms)
        return self._call(kind, ready, None, argument, deadline_ms, result_of)

    def _pin_call(
        self, keys: Keys, duration_ms: int, name: bytes | None, deadline: float | None
    ) -> Call[PinResult]:
        ready = self._prepared(keys)
        deadline_ms = _deadline_ms(deadline, self._put_ms)
        argument = duration_ms if name is None else _holder_number(name) << 32 | duration_ms
        return self._call(OperationKind.PIN, ready, None, argument, deadline_ms, PinResult, name)

    def _retentions_call(self, action: int, name: bytes, deadline: float | None) -> Call[Page]:
        no_keys, deadline_ms = self._prepared(()), _deadline_ms(deadline, self._put_ms)
        kind = OperationKind.RETENTIONS
        return self._call(kind, no_keys, None, action, deadline_ms, page_of, name)

    def _call(
        self,
        kind: int,
        keys: NativeKeys,
        segments: NativeSegments | None,
        argument: int,
        deadline_ms: int,
        result_of: Callable[..., R],
        name: bytes | None = None,
    ) -> Call[R]:
        arguments = (kind, self._number, keys, segments, argument, deadline_ms)
        return Call(self._native, arguments, result_of, self._observe, name)

    def _on_arrays(self, call: Call[R], segments: DeviceSegments) -> Call[R] | None:
        """Wraps `call` for device arrays, or returns None for memory of `Region.on_device`."""
        if not (regions := array_regions(segments)):
            return None
        is_coded = self._binding.redundancy.is_erasure_coded
        return ArrayCall(call, self._session, segments, regions, is_erasure_coded=is_coded)

    def _prepared(self, keys: Keys) -> NativeKeys:
        if not self._session.usable:
            self._session.check_usable()
        if self._binding.failure is not None:
            self._binding.check_usable()
        return native_keys(keys)

    def _checked(self, keys: int, memory: BlockMemory) -> Segments:
        segments = memory if isinstance(memory, Segments) else self._whole_array(keys, memory)
        blocks, block_bytes = segments.blocks, segments.block_bytes
        if blocks != keys:
            raise InvalidArgument(
                f"the call has {keys} keys but segments of {blocks} blocks: each key needs one "
                "block"
            )
        if blocks and block_bytes != self._block_bytes:
            raise InvalidArgument(
                f"the segments have blocks of {block_bytes} bytes, but space "
                f"{self._binding.name!r} has blocks of {self._block_bytes} bytes"
            )
        return segments

    def _whole_array(self, keys: int, array: object) -> Segments:
        if not is_device_array(array):
            raise InvalidArgument(
                f"segments are a {type(array).__name__}: pass region.blocks(...) or "
                "Segments.paged(...), or an array in GPU memory"
            )
        close_s = self._session.timeouts.close_s
        region = register_array(array, self._block_bytes, close_s, transient=True)
        if region.nbytes != keys * self._block_bytes:
            raise InvalidArgument(
                f"the array has {region.nbytes} bytes, but {keys} blocks of space "
                f"{self._binding.name!r} have {keys * self._block_bytes}"
            )
        return region.blocks()


def _deadline_ms(deadline: float | None, default_ms: int) -> int:
    return default_ms if deadline is None else _milliseconds("deadline", deadline)


def _milliseconds(what: str, seconds: float) -> int:
    """Converts seconds to at least 1 ms, because 0 would expire a call at once, or end a pin."""
    check_deadline(what, seconds)
    return max(1, int(seconds * 1000))


def _holder_number(name: bytes) -> int:
    """Hashes a holder's name for the nodes that know no names. 0 would mean a plain pin."""
    digest = hashlib.blake2s(name, digest_size=4).digest()
    return int.from_bytes(digest, "little") or 1


def _stat_result(
    raw: bytes, reasons: Mapping[str, int], rows: Sequence[tuple[Any, ...]] = ()
) -> StatResult:
    return StatResult(raw, reasons, tuple(BlockStat(*row) if row[0] else None for row in rows))
