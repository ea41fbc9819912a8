"""File objects that are stored when they are closed, but do not overwrite a file after a failure.

A `with` block on the file itself knows whether it failed, and stores all or nothing. A `close` is
in doubt if the garbage collector calls it, or if an exception that was raised after the open is
being handled: wrappers such as `fsspec.open` and pandas' writers close a file even if the writing
has failed. A `close` in doubt replaces no file. It keeps the data under another name, and raises.
"""

from __future__ import annotations

import io
import logging
import os
import sys
import weakref
from abc import abstractmethod
from asyncio import CancelledError
from collections.abc import Iterator
from types import FrameType
from typing import Any

from holdfast_kvstore.errors import FailedPrecondition, HoldfastError, from_wire, to_wire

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
        self._is_of_finalizer = "__del__" in _callers()
        self._has_ended = self._has_warned = self._is_left_open = False
        self.has_failed = False
        """Whether the file was closed by an interrupt, or by a wrapper's failed `with` block."""
        self.doubt = ""
        """Why the data may be incomplete, or empty. `end` sets it."""
        self.write_error: BaseException | None = None
        """The error for which the data was discarded, until a `close` has raised it."""

    def end(self, *, has_succeeded: bool = False, is_left_open: bool = False) -> None:
        """Records the end of writing. Only the first call, from the outermost wrapper, counts."""
        error, earlier, self._earlier = sys.exception(), self._earlier, None
        had_ended, self._has_ended = self._has_ended, True
        if had_ended or has_succeeded:
            return
        if is_left_open or (not self._is_of_finalizer and "__del__" in _callers()):
            self.doubt, self._is_left_open = "it was left to the garbage collector", True
        elif error is not None and error is not earlier:
            self.doubt = f"it was closed while {type(error).__name__} was being handled"
            handler = error.__traceback__ and error.__traceback__.tb_frame
            is_interrupt = isinstance(error, KeyboardInterrupt | CancelledError)
            # Only the handler's own call counts: a wrapper's `close` may use `with` blocks too.
            self.has_failed = is_interrupt or list(_callers(handler))[-1] == "__exit__"

    def refuse(self, outcome: str) -> None:
        """Reports that the file was not stored, by raising unless nobody could catch that.

        After `has_failed`, it raises the program's own exception again, with a note. Another one
        would bypass the program's handlers.
        """
        self.warn(outcome)
        if self.has_failed and (error := sys.exception()) is not None:
            error.add_note(f"{self._name} {outcome}")
            raise error
        if not self._is_left_open:
            raise FailedPrecondition(f"{self._name} {outcome}")

    def raise_write_error(self) -> None:
        """Raises, once, if the data was discarded because a write failed."""
        error, self.write_error = self.write_error, None
        if isinstance(error, HoldfastError) and not self._is_left_open:
            raise from_wire(*to_wire(error))
        if error is not None:
            self.refuse(f"was not stored, because a write raised {type(error).__name__}")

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
            self.save_state.write_error = None
        self.close()

    def _dealloc_warn(self, _: object) -> None:
        """Is called by the wrappers of `io` before they close a file for the garbage collector."""
        self.save_state.end(is_left_open=True)

    def __del__(self: Any) -> None:
        """Closes a file that was left open, as by `open(...).write(data)`, unless it is blank."""
        if self.closed:
            return
        self.save_state.end(is_left_open=True)
        if sys.is_finalizing():  # The threads that would store it have stopped.
            self._abandon(_LEFT_OPEN)
        elif self._is_blank():
            self._abandon("it was left open and nothing was written")
        else:
            self.close()


def _callers(until: FrameType | None = None) -> Iterator[str]:
    """Yields the names of the running functions, the innermost first, up to the frame `until`."""
    frame: FrameType | None = sys._getframe()
    while frame is not None and frame is not until:
        yield frame.f_code.co_name
        frame = frame.f_back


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

    def close(self) -> None:
        self.save_state.end()
        super().close()
        self.save_state.raise_write_error()

    def _has_pending_change(self) -> bool:
        return not self.closed  # This layer may hold text that the one below has not seen.

    def _is_blank(self) -> bool:
        self.flush()
        return bool(self.buffer._is_blank() and self.buffer._has_pending_change())

    def __del__(self) -> None:
        if hasattr(self, "save_state"):  # A failed constructor leaves no `save_state`.
            super().__del__()
