"""`holdfast down` and `holdfast logs`: stop a cluster of `holdfast up`, and read its logs."""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections import deque
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated, BinaryIO

import typer

from holdfast.errors import FailedPrecondition, NotFound
from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.background import UpProcess
from holdfast_cli.commands.running import default_cluster
from holdfast_cli.connection import connection_of
from holdfast_cli.options import LongYes, confirm_unless, path_option
from holdfast_cli.output.console import say
from holdfast_kvstore.settings.option_parsers import time_option
from holdfast_kvstore.text import printable

_POLL_S = 0.2
_LOG_PATTERNS = ("up.log", "meta-*.log", "data-*.log", "gateway-*.log")

Data = Annotated[
    Path | None,
    path_option(
        "The directory that was passed to `holdfast up --data`.",
        show_default="from the context file",
    ),
]


def down(
    context: typer.Context,
    data: Data = None,
    deadline: Annotated[float, time_option("How long to wait for it.", 0.1)] = 120.0,
    delete: Annotated[
        bool, typer.Option("--delete", help="Also delete the cluster, with all its data.")
    ] = False,
    yes: LongYes = False,
) -> None:
    """Stop the cluster that `holdfast up` runs on this machine.

    Its data is kept for the next `holdfast up`, unless it was started with --temporary. It is not
    an error if the cluster has already stopped.

    Example: [bold]holdfast down[/]
    """
    directory = local_directory(context, data)
    if directory is None:
        say("no local cluster is running")
        return
    if delete:
        default_cluster.check_deletable(directory)
        confirm_unless(yes, f"Delete the cluster in {directory}, with all its data?")
    _stop(directory, deadline)
    if delete:
        default_cluster.delete(directory)
        say(f"deleted {directory}")


def _stop(directory: Path, deadline_s: float) -> None:
    with contextlib.closing(UpProcess(directory)) as process:
        pid = process.pid()
        if pid is None:
            say(f"`holdfast up` is not running in {directory}")
            return
        if pid == 0:
            raise FailedPrecondition(
                f"the cluster in {directory} runs in another container: stop it there"
            )
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)
        wait_for(f"the shutdown of process {pid}", lambda: process.pid() is None, deadline_s)
    say(f"stopped the cluster in {directory}")


def logs(
    context: typer.Context,
    daemons: Annotated[
        list[str] | None,
        typer.Argument(help="Logs to show, such as meta-1, data-2 or up.", show_default="all"),
    ] = None,
    lines: Annotated[
        int, typer.Option("--lines", "-n", help="Lines from the end of each log.", min=0)
    ] = 100,
    follow: Annotated[
        bool, typer.Option("--follow", "-f", help="Print new lines until the cluster stops.")
    ] = False,
    data: Data = None,
) -> None:
    """Show the logs of the cluster that `holdfast up` started.

    Each line starts with the name of its daemon, unless only one daemon was named.

    Examples: [bold]holdfast logs --follow[/], [bold]holdfast logs data-1 | jq .event[/]
    """
    directory = local_directory(context, data)
    if directory is None:
        raise NotFound("no local cluster is running: pass --data to read a stopped one's logs")
    paths = {path.stem: path for each in _LOG_PATTERNS for path in sorted(directory.glob(each))}
    for name in daemons or ():
        if name not in paths:
            raise NotFound(f"there is no log named {name!r}: choose from {', '.join(paths)}")
    with contextlib.ExitStack() as stack:
        process = stack.enter_context(contextlib.closing(UpProcess(directory)))
        is_single = daemons is not None and len(daemons) == 1
        files = {
            "" if is_single else f"{name} | ": stack.enter_context(paths[name].open("rb"))
            for name in daemons or paths
        }
        for prefix, file in files.items():
            _print_lines(prefix, deque(_whole_lines(file), maxlen=lines))
        while follow:
            time.sleep(_POLL_S)
            follow = process.pid() is not None
            for prefix, file in files.items():
                _print_lines(prefix, _whole_lines(file))


def local_directory(context: typer.Context, data: Path | None) -> Path | None:
    """Returns the local cluster's directory: `data`, or else that of the cluster secret's file."""
    if data is not None:
        if not (data / "cluster.json").exists():
            raise NotFound(f"{data} is not the directory of a local cluster")
        return data
    connection = connection_of(context)
    directory = Path(connection.secret.removeprefix("file:")).parent
    if connection.secret.startswith("file:") and (directory / "cluster.json").exists():
        return directory
    if connection.address and directory.exists():
        raise NotFound(
            f"the cluster at {connection.address} was not started by `holdfast up` on this "
            "machine: pass --data with the directory of a local cluster"
        )
    return None


def _whole_lines(file: BinaryIO) -> Iterable[bytes]:
    """Yields the complete lines, and leaves a partly written line for the next call."""
    while (line := file.readline()).endswith(b"\n"):
        yield line
    file.seek(-len(line), os.SEEK_CUR)


def _print_lines(prefix: str, lines: Iterable[bytes]) -> None:
    for line in lines:
        print(prefix + printable(line.rstrip().decode(errors="replace")), flush=True)
