"""`holdfast clock`: confirms the current time when the cluster's own clocks disagree."""

from __future__ import annotations

import time

import typer

from holdfast_cli.connection import connection_of
from holdfast_cli.options import LongYes, confirm_unless
from holdfast_cli.output.console import human_time, say

app = typer.Typer(help="Settle the cluster's time (operators).")


@app.command("confirm")
def confirm(context: typer.Context, yes: LongYes = False) -> None:
    """Confirm that this machine's clock is right, and make the cluster use that time.

    Everything that has expired by that time is deleted. A cluster time that is ahead is set back.

    Example: [bold]holdfast clock confirm[/]
    """
    confirm_unless(yes, f"Is it {human_time(time.time_ns() // 1_000_000)} UTC now?")
    with connection_of(context).admin() as admin:
        confirmed = admin.confirm_time()
    say(f"the cluster's time is {human_time(confirmed.cluster_ms)} UTC")
    if confirmed.rewound_ms:
        say(f"the metadata's time was set back by {confirmed.rewound_ms // 1000} s")
