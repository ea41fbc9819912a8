"""The `holdfast` command line."""

from __future__ import annotations

import gc
import io
import sys
from collections.abc import Callable
from functools import cache

from holdfast_cli.exit_codes import ExitCode, exit_code_of


@cache
def _root_command() -> Callable[..., object]:
    """Loads the commands, and exempts all that is loaded from garbage collection.

    Modules are never garbage, and scanning them would be a large part of a short command's time.
    """
    gc.disable()
    try:
        from typer.main import get_command

        from holdfast_cli.app import app

        return get_command(app)
    finally:
        gc.freeze()
        gc.enable()


def main() -> None:
    """Runs the command that `sys.argv` names and exits with its status."""
    command = _root_command()

    from holdfast.errors import HoldfastError
    from holdfast_cli.output.console import print_error

    if isinstance(sys.stdout, io.TextIOWrapper):
        # Under an ASCII locale a non-ASCII host name is escaped instead of ending the command.
        sys.stdout.reconfigure(errors="backslashreplace")
    try:
        command(prog_name="holdfast")
    except HoldfastError as error:
        print_error(error.message)
        sys.exit(exit_code_of(error))
    except KeyboardInterrupt:
        sys.exit(ExitCode.INTERRUPTED)
    except BrokenPipeError:
        # The reader of standard output has exited, so nothing more can be written.
        sys.stderr.close()
        sys.exit(ExitCode.OK)
    except OSError as error:
        reason = error.strerror or str(error)
        print_error(reason if error.filename is None else f"{error.filename}: {reason}")
        missing = isinstance(error, FileNotFoundError)
        sys.exit(ExitCode.NOT_FOUND if missing else ExitCode.USAGE)
