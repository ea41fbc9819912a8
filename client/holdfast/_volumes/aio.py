"""Runs a blocking call of a volume on the caller's event loop."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterator
from functools import partial, wraps
from typing import Any, ParamSpec, TypeVar

from holdfast._volumes.data.device_view import DeviceView, run_delegated, with_device_views
from holdfast._volumes.namespace import Namespace
from holdfast_kvstore.runtime.waiting import in_thread, interruptible, on_loop

_Arguments = ParamSpec("_Arguments")
_Result = TypeVar("_Result")
_PLAIN = frozenset([str, bytes, int, bool, float, type(None)])


def awaitable(
    namespace: Namespace, call: Callable[_Arguments, _Result], *, may_idle: bool = False
) -> Callable[_Arguments, Coroutine[Any, Any, _Result]]:
    """Returns the coroutine form of `call`. Set `may_idle` for a call that can wait for long, so
    that it does not count against the limit on running calls."""

    def in_slot(work: Callable[[], _Result], may_block: bool) -> _Result:
        with interruptible():
            namespace.running_calls.take_until_end()
            if may_block:
                namespace.large_transfers.take_until_end()
        return in_thread(work) if may_block else work()

    @wraps(call)
    async def run(*args: _Arguments.args, **kwargs: _Arguments.kwargs) -> _Result:
        ordered: Any = (args, kwargs)
        if not (is_plain := _PLAIN.issuperset(map(type, (*args, *kwargs.values())))):
            ordered = with_device_views(ordered)
        may_block = not is_plain and _may_block(ordered)
        work = partial(run_delegated, partial(call, *ordered[0], **ordered[1]))
        return await on_loop(work if may_idle else partial(in_slot, work, may_block))

    return run


def _may_block(argument: Any) -> bool:
    if type(argument) in _PLAIN:
        return False
    if isinstance(argument, list | tuple):
        return any(map(_may_block, argument))
    if type(argument) is dict:
        return any(map(_may_block, argument.values()))
    return isinstance(argument, DeviceView | Iterator) or hasattr(argument, "read")
