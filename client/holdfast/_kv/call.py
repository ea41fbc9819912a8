"""One call on a space, independent of its blocking, futures or asyncio form."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from holdfast._kv.keys import NativeKeys
from holdfast._native_errors import translated
from holdfast_native import Client, NativeError, Operation, Segments

R = TypeVar("R")

Arguments = tuple[int, int, NativeKeys, Segments | None, int, int]
"""The arguments of a native call: kind, space, keys, segments, argument and deadline in ms."""


@dataclass(slots=True)
class Call(Generic[R]):
    """A native call's arguments, and the conversion of its outcome. It is never modified, but is
    not frozen, because creating a frozen dataclass would add a microsecond to every call."""

    native: Client
    arguments: Arguments
    result_of: Callable[..., R]
    observe: Callable[[Mapping[str, int]], None]
    """Called with the counts of the reasons why keys were not served."""
    name: bytes | None = None
    """The name of a retention's holder."""

    def start(self, notify: bool) -> Operation:
        """Starts the call. With `notify`, its completion signals the event descriptor."""
        try:
            return self.native.start(*self.arguments, notify, self.name)
        except NativeError as error:
            raise translated(error) from error

    def run(self) -> R:
        """Runs the call and waits for it. An interrupt cancels the call before it is raised."""
        try:
            outcome = self.native.run(*self.arguments, self.name)
        except NativeError as error:
            raise translated(error) from error
        return self._read(outcome)

    def finish(self, operation: Operation) -> R:
        """Waits until `operation` has ended, and returns its result.

        Nothing touches the call's memory after this method returns or raises.
        """
        try:
            outcome = operation.finish(self.arguments[-1])
        except NativeError as error:
            raise translated(error) from error
        return self._read(outcome)

    def _read(self, outcome: tuple[Any, ...]) -> R:
        reasons = outcome[1]
        if reasons:
            self.observe(reasons)
        return self.result_of(*outcome)
