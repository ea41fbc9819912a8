"""File objects that are stored when they are closed, but do not overwrite a file after a failure.

Wrappers such as `fsspec.open` and pandas' writers call `close` even if the writing has failed, and
do not pass on the exception. So `close` never replaces an existing file while an exception that was
raised after the open is being handled. That includes a deliberate `close` in an `except` clause,
which looks the same. A `with` block on the file itself knows whether it failed, and stores all or
nothing.
"""

from __future__ import annotations

import io
import logging
import os
import sys
import weakref
from abc import abstractmethod
from typing import Any

_LOG = logging.getLogger("holdfast")
_LEFT_OPEN = "the program ended without closing it"


class SaveState:
    """How a save ended. All layers of one file object, such as text over gzip, share this state.

    Warnings go to the log. `warnings.warn` would show a repeated one only once, and under `-W
    error` it would take the place of the exception that the program is handling.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self._earlier = sys.exception()
        self._has_ended = self._has_warned = False
        self.exception_name = ""
        """The type of the exception that was being handled when `end` was called, or empty."""

    def end(self, *, has_succeeded: bool = False) -> None:
        """Records the end of writing. Only the first call, from the outermost wrapper, counts."""
        error = None if has_succeeded else sys.exception()
        if not self._has_ended and error is not None and error is not self._earlier:
            self.exception_name = type(error).__name__
        self._has_ended, self._earlier = True, None

    def silence(self) -> None:
        """Turns the warning off, for a caller that tells its user of a failed save itself."""
        self._has_warned = True

    def warn(self, outcome: str) -> None:
        """Logs what became of the file, unless another layer has done so."""
        if not self._has_warned:
            self._has_warned = True
            _LOG.warning("%s %s", self._name, outcome)

    def warn_of_discard(self, reason: str) -> None:
        """Logs that new data was dropped. For a file edited in place, that is the unflushed
        part."""
        self.warn(f"was closed without storing its new data, because {reason}")


class Save:
    """A mixin for a file object with `close` and `closed`."""

    save_state: SaveState

    @abstractmethod
    def discard(self) -> None:
        """Closes the file without storing what is not stored yet."""

    @abstractmethod
    def _has_pending_change(self) -> bool:
        """Returns whether `close` would change the volume."""

    @abstractmethod
    def _is_blank(self) -> bool:
        """Returns whether nothing was written."""

    def _abandon(self, reason: str) -> None:
        """Discards the file although the program has not asked for that."""
        if self._has_pending_change():
            self.save_state.warn_of_discard(reason)
        self.discard()

    def _warn_if_left_open(self) -> None:
        """Arranges a warning at exit, because Python may not call `__del__` for a live object."""
        weakref.finalize(self, _warn_at_exit, weakref.ref(self), os.getpid())

    def __exit__(self: Any, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            self.save_state.end(has_succeeded=True)
        else:
            self._abandon(f"its `with` block raised {kind.__name__}")
        self.close()

    def __del__(self: Any) -> None:
        """Stores an unclosed file, as after `open(...).write(data)`, unless it is still blank."""
        if self.closed:
            return
        if sys.is_finalizing():  # The threads that would store it have stopped.
            self._abandon(_LEFT_OPEN)
        elif self._is_blank():
            self._abandon("it was left open and nothing was written")
        else:
            self.close()


def _warn_at_exit(reference: weakref.ref[Save], process: int) -> None:
    file = reference()
    if file is not None and process == os.getpid() and file._has_pending_change():
        file.save_state.warn_of_discard(_LEFT_OPEN)


class TextSave(Save, io.TextIOWrapper):
    """Text over a binary `Save`."""

    buffer: Any

    def __init__(self, buffer: Any, *arguments: Any, **options: Any) -> None:
        super().__init__(buffer, *arguments, **options)
        self.save_state = buffer.save_state

    def discard(self) -> None:
        self.buffer.discard()

    def _has_pending_change(self) -> bool:
        return not self.closed  # This layer may hold text that the one below has not seen.

    def _is_blank(self) -> bool:
        self.flush()
        return bool(self.buffer._is_blank() and self.buffer._has_pending_change())

    def __del__(self) -> None:
        if hasattr(self, "save_state"):  # A failed constructor leaves no `save_state`.
            super().__del__()
