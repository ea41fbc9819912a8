"""File objects that are stored when they are closed, unless the code that wrote them has failed."""

from __future__ import annotations

import io
import sys
from abc import abstractmethod
from opcode import opmap
from types import FrameType
from typing import Any

_CALLS_EXIT_WITH_ERROR = opmap["WITH_EXCEPT_START"]


class Save:
    """A mixin for a file object with `close` and `closed`."""

    @abstractmethod
    def discard(self) -> None:
        """Closes the file without storing what is not stored yet."""

    @abstractmethod
    def _is_blank(self) -> bool:
        """Returns whether nothing was written."""

    def __exit__(self: Any, kind: type[BaseException] | None, *_: object) -> None:
        if kind is not None:
            self.discard()
        self.close()

    def __del__(self: Any) -> None:
        """`open(...).write(data)` stores the data. If computing it fails, nothing is replaced."""
        if not self.closed:
            self.discard() if self._is_blank() else self.close()


class TextSave(Save, io.TextIOWrapper):
    """Text over a binary `Save`."""

    buffer: Any

    def discard(self) -> None:
        """Closes the file without storing what is not stored yet."""
        self.buffer.discard()

    def _is_blank(self) -> bool:
        self.flush()
        return bool(self.buffer._is_blank())

    def __del__(self) -> None:
        if getattr(self, "buffer", None) is not None:  # It has none after a failed constructor.
            super().__del__()


class FailureWatch:
    """Tells `close` that it was called by a `with` block that has raised since the watch began.

    Wrappers such as `fsspec.open`, `gzip.open` and the writers of pandas close the file below them
    without passing the exception on. A `close` in an `except` clause is deliberate, and is not
    reported.
    """

    def __init__(self) -> None:
        self._earlier = sys.exception()

    def has_failed(self) -> bool:
        """Returns whether the caller runs within the exit of such a block."""
        error = sys.exception()
        if error is None or error is self._earlier:
            return False
        frame: FrameType | None = sys._getframe()
        while frame is not None:
            code = frame.f_code
            if code.co_code[frame.f_lasti] == _CALLS_EXIT_WITH_ERROR or code.co_name == "__aexit__":
                return True
            frame = frame.f_back
        return False
