"""Options and output for a change of the redundancy of a volume or topic."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Annotated, TypeVar

import typer

from holdfast import TopicInfo, VolumeInfo
from holdfast_cli.output.console import human_bytes, inform, progress_bars

_POLL_S = 0.5
_Info = TypeVar("_Info", VolumeInfo, TopicInfo)

NewRedundancy = Annotated[
    str | None,
    typer.Option(
        "--redundancy", help='Re-encode all its data in the background, such as to "ec:4+2".'
    ),
]
Force = Annotated[
    bool, typer.Option("--force", help="Accept too few hosts, and too little room for re-encoding.")
]
Wait = Annotated[
    bool, typer.Option("--wait", help="Show the progress of re-encoding until it has finished.")
]


def redundancy_text(info: VolumeInfo | TopicInfo) -> str:
    """Returns the redundancy scheme as text, with the progress of any re-encoding."""
    if (change := info.reencoding) is None:
        return info.redundancy
    if change.is_listing:
        return f"{info.redundancy} (from {change.source}: listing)"
    done, total = human_bytes(change.done_bytes), human_bytes(change.total_bytes)
    return f"{info.redundancy} (from {change.source}: {done} of {total})"


def wait_for_reencoding(describe: Callable[[], _Info]) -> _Info:
    """Returns the description once re-encoding has ended. Ctrl-C ends only the wait."""
    problem = ""
    with progress_bars() as bars:
        task = bars.add_task("re-encoding", total=None)
        while (change := (info := describe()).reencoding) is not None:
            if not change.is_listing:
                bars.update(task, completed=change.done_bytes, total=change.total_bytes)
            if change.problem not in ("", problem):
                inform(f"still trying: {change.problem}")
            problem = change.problem
            time.sleep(_POLL_S)
    return info
