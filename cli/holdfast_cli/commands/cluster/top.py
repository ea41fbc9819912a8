"""`holdfast top`: shows live throughput, latency and hit rate, by tenant and by data node."""

from __future__ import annotations

import os
import select
import sys
import termios
import time
import tty
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Annotated

import typer
from rich.console import Group, RenderableType
from rich.live import Live

from holdfast import AdminClient
from holdfast.errors import HoldfastError
from holdfast_cli.connection import connection_of
from holdfast_cli.options import AsJson
from holdfast_cli.output.activity import Sample, as_values, print_sample, screen
from holdfast_cli.output.console import out, print_json, styled
from holdfast_kvstore.settings.option_parsers import time_option


def top(
    context: typer.Context,
    interval: Annotated[float, time_option("Time between refreshes.", 0.2)] = 2.0,
    once: Annotated[bool, typer.Option("--once", help="Print one sample and exit.")] = False,
    as_json: AsJson = False,
) -> None:
    """Show live throughput, latency and hit rate, by tenant and by data node.

    Rates are the data nodes' averages over the last 5 seconds, and the busiest rows come first.
    With --tenant, or without the cluster secret, it shows that tenant alone. Press q to quit. If
    the output is not a terminal, it prints one sample.

    Examples: [bold]holdfast top[/], [bold]holdfast top --json | jq .tenants[/]
    """
    with _sampler(context) as sample:
        if as_json:
            print_json(as_values(sample()))
        elif once or not out.is_terminal:
            print_sample(sample())
        else:
            _watch(sample, interval)


@contextmanager
def _sampler(context: typer.Context) -> Iterator[Callable[[], Sample]]:
    connection = connection_of(context)
    if not connection.secret and (connection.key or connection.identity()):
        with connection.cluster() as cluster:
            yield lambda: Sample(cluster.tenant, cluster.activity(history_after_ms=0))
    else:
        tenant = connection.tenant if connection.is_tenant_given else ""
        with connection.admin() as admin:
            yield lambda: _of_operator(admin, tenant)


def _of_operator(admin: AdminClient, tenant: str) -> Sample:
    activity = admin.activity(tenant, history_after_ms=0)
    if tenant:
        return Sample(tenant, activity)
    return Sample("", activity, admin.list_tenants(), admin.list_nodes().nodes)


def _watch(sample: Callable[[], Sample], interval_s: float) -> None:
    last = sample()  # Outside the loop, so that a wrong address or key is not retried.
    notice: RenderableType = ""
    with _key_presses() as wait_for_key, Live(console=out, screen=True, auto_refresh=False) as live:
        while True:
            live.update(Group(notice, screen(last, out.width, out.height - 1)), refresh=True)
            if wait_for_key(interval_s) in (b"q", b"Q"):
                return
            try:
                last, notice = sample(), ""
            except HoldfastError as error:
                if not error.retryable:
                    raise
                notice = styled("out of date: ", "bold red", error.message)


@contextmanager
def _key_presses() -> Iterator[Callable[[float], bytes]]:
    """Yields a function that waits for a key press, and returns the key, or b"" on timeout."""

    def sleep(seconds: float) -> bytes:
        time.sleep(seconds)
        return b""

    def read(seconds: float) -> bytes:
        if not select.select([sys.stdin], [], [], seconds)[0]:
            return b""
        return os.read(sys.stdin.fileno(), 1) or b"q"

    if not sys.stdin.isatty():
        yield sleep
        return
    settings = termios.tcgetattr(sys.stdin)
    try:
        tty.setcbreak(sys.stdin)
        yield read
    finally:
        termios.tcsetattr(sys.stdin, termios.TCSADRAIN, settings)
