"""Reports the files that fail while a command goes on with the others."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from threading import Lock

import typer

from holdfast.errors import AlreadyExists, HoldfastError, OutcomeUnknown, Unauthenticated
from holdfast_cli.exit_codes import ExitCode, exit_code_of
from holdfast_cli.files.store import FILE_ERRORS, FileError
from holdfast_cli.output.console import print_error
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.text import printable

_TIMEOUTS_MAX = 256
"""Files that may time out in a row before the command gives up on the rest."""


class Failures:
    """Prints each failure at once, and remembers the exit status. Thread-safe."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._codes: set[ExitCode] = set()
        self._timeouts = 0
        self.count = 0
        self.is_fatal = False
        """Whether the remaining files would fail as well."""

    def add(self, name: str, error: FileError) -> None:
        """Reports that the file `name` failed."""
        if isinstance(error, HoldfastError):
            reason, code = error.message, exit_code_of(error)
            is_timeout = error.retryable or isinstance(error, OutcomeUnknown)
            is_fatal = isinstance(error, Unauthenticated) or error.reason is Reason.VOLUME_GONE
        else:
            reason = error.strerror or str(error)
            code = ExitCode.NOT_FOUND if isinstance(error, FileNotFoundError) else ExitCode.FAILED
            is_timeout = is_fatal = False
        if isinstance(error, AlreadyExists):
            reason += ": pass --force to overwrite it"
        with self._lock:
            if self.is_fatal:
                return
            self.count += 1
            self._codes.add(code)
            self._timeouts += is_timeout
            print_error(printable(f"{name}: {reason}"))
            if is_fatal or self._timeouts >= _TIMEOUTS_MAX:
                self.is_fatal = True
                print_error("giving up on the remaining files")

    def note_success(self) -> None:
        """Records that the cluster responds."""
        self._timeouts = 0

    @contextlib.contextmanager
    def catching(self, name: str) -> Iterator[None]:
        """Reports an error of the block as that of the file `name`."""
        try:
            yield
        except BrokenPipeError:
            raise
        except FILE_ERRORS as error:
            self.add(name, error)

    def exit_if_any(self) -> None:
        """Ends the command with the status that all failures share, or else with 1."""
        if self._codes:
            raise typer.Exit(min(self._codes) if len(self._codes) == 1 else ExitCode.FAILED)
