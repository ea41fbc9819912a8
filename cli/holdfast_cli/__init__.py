"""The `holdfast` command line."""

from __future__ import annotations

import io
import sys
from collections.abc import Callable
from functools import cache

from holdfast.errors import HoldfastError
from holdfast_cli.exit_codes import ExitCode, exit_code_of
from holdfast_cli.imports import importing


@cache
def _root_command() -> Callable[..., object]:
    with importing():
        from typer.main import get_command

        from holdfast_cli.app import app

        return get_command(app)


def _print_error(message: str) -> None:
    from holdfast_cli.output.console import print_error  # Not every command needs `rich`.

    print_error(message)


def main() -> None:
    """Runs the command that `sys.argv` names and exits with its status."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        # Escape what an ASCII locale cannot encode, such as a host name, instead of failing.
        sys.stdout.reconfigure(errors="backslashreplace")
    try:
        _root_command()(prog_name="holdfast")
    except HoldfastError as error:
        _print_error(error.message)
        sys.exit(exit_code_of(error))
    except KeyboardInterrupt:
        sys.exit(ExitCode.INTERRUPTED)
    except BrokenPipeError:
        # The reader of standard output has exited, so nothing more can be written.
        sys.stderr.close()
        sys.exit(ExitCode.OK)
    except OSError as error:
        reason = error.strerror or str(error)
        _print_error(reason if error.filename is None else f"{error.filename}: {reason}")
        missing = isinstance(error, FileNotFoundError)
        sys.exit(ExitCode.NOT_FOUND if missing else ExitCode.USAGE)
