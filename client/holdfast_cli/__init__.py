"""The `holdfast` command line."""

from __future__ import annotations

import io
import sys

from holdfast_cli.exit_codes import ExitCode, exit_code_of


def main() -> None:
    """Runs the command that `sys.argv` names and exits with its status."""
    from holdfast.errors import HoldfastError
    from holdfast_cli.app import app
    from holdfast_cli.output.console import print_error

    if isinstance(sys.stdout, io.TextIOWrapper):
        # Under an ASCII locale a non-ASCII host name is escaped instead of ending the command.
        sys.stdout.reconfigure(errors="backslashreplace")
    try:
        app(prog_name="holdfast")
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
