"""The context that `Writer.savepoint` returns."""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, TypeVar

_State = TypeVar("_State")


class Savepoint(Generic[_State]):
    """Calls `restore(state)` if its context ends with an exception."""

    __slots__ = ("_restore", "_state")

    def __init__(self, restore: Callable[[_State], None], state: _State) -> None:
        self._restore = restore
        self._state = state

    def __enter__(self) -> None:
        pass

    def __exit__(self, error_type: object, _error: object, _traceback: object) -> None:
        if error_type is not None:
            self.undo()

    def undo(self) -> None:
        """Returns to the saved state."""
        self._restore(self._state)
