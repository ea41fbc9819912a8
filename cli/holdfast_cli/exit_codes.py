"""The exit statuses of the `holdfast` command."""

from __future__ import annotations

from enum import IntEnum

from holdfast import errors


class ExitCode(IntEnum):
    """The exit statuses. They are stable, so scripts may rely on them."""

    OK = 0
    FAILED = 1
    """An error that has no status of its own."""
    USAGE = 2
    """The command line or a configuration is wrong."""
    NOT_FOUND = 3
    """The named tenant, space, volume, node, key or file does not exist."""
    REFUSED = 4
    """The key or secret was refused, or lacks the permission."""
    UNAVAILABLE = 5
    """The cluster did not respond in time."""
    UNHEALTHY = 6
    """`doctor`, `status`, `validate`, or a command that verifies data found a problem."""
    INTERRUPTED = 130
    """Ctrl-C."""


_BY_ERROR: tuple[tuple[type[errors.HoldfastError], ExitCode], ...] = (
    (errors.InvalidArgument, ExitCode.USAGE),
    (errors.IsADirectory, ExitCode.USAGE),
    (errors.NotADirectory, ExitCode.USAGE),
    (errors.NotFound, ExitCode.NOT_FOUND),
    (errors.Unauthenticated, ExitCode.REFUSED),
    (errors.PermissionDenied, ExitCode.REFUSED),
    (errors.Unavailable, ExitCode.UNAVAILABLE),
    (errors.DeadlineExceeded, ExitCode.UNAVAILABLE),
)

HELP = (
    "Exit status: 0 success, 1 failure, 2 invalid usage or configuration, 3 not found, "
    "4 key or secret refused, 5 unavailable or timed out, 6 unhealthy, 130 interrupted."
)


def exit_code_of(error: errors.HoldfastError) -> ExitCode:
    """The exit status for an error that ends a command."""
    for kind, code in _BY_ERROR:
        if isinstance(error, kind):
            return code
    return ExitCode.FAILED
