"""`holdfast function`: runs Python functions when data arrives, and shows their status."""

from __future__ import annotations

import importlib.util
import signal
import time
from dataclasses import asdict
from pathlib import Path
from typing import Annotated

import typer

from holdfast import FunctionInfo
from holdfast.errors import ConfigInvalid, NotFound
from holdfast_cli.connection import connection_of
from holdfast_cli.options import AsJson, Yes, confirm_unless, home_expanded
from holdfast_cli.output.console import counted, print_listing, say
from holdfast_kvstore.runtime.logs import configure_logging
from holdfast_kvstore.security.secret import load_api_key
from holdfast_kvstore.settings.option_parsers import time_option

app = typer.Typer(help="Run and manage functions, which events call.")
Name = Annotated[str, typer.Argument(help="The function's name.", metavar="NAME")]
_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)


@app.command("run")
def run(
    context: typer.Context,
    file: Annotated[Path, typer.Argument(help="Python file with @holdfast.function.")],
    kafka: Annotated[
        str, typer.Option(help="A Kafka gateway, instead of those found.", metavar="HOST:PORT")
    ] = "",
    kafka_tls: Annotated[bool, typer.Option("--kafka-tls", help="That gateway uses TLS.")] = False,
    kafka_ca_cert: Annotated[
        Path | None, typer.Option(help="The gateways' CA, if it is not that of --ca-cert.")
    ] = None,
    replace: Annotated[
        bool, typer.Option("--replace", help="Replace functions whose source or file has changed.")
    ] = False,
) -> None:
    """Register the functions of a file, and call them for their events until stopped.

    Run it more than once to share the work. The first SIGINT or SIGTERM lets the calls in progress
    finish, and a second one ends them.

    Example: [bold]holdfast function run pipeline.py[/]
    """
    if importlib.util.find_spec("confluent_kafka") is None:
        raise ConfigInvalid("functions need an extra: pip install '.[streams]' in a checkout")
    from holdfast.worker.process import Connection
    from holdfast.worker.worker import KafkaOptions, Worker

    path = (home_expanded(file) or file).absolute()
    if not path.is_file():
        raise NotFound(f"{file} is not a file")
    options = connection_of(context)
    with options.cluster() as cluster:
        tenant, identity = cluster.tenant, options.identity()
    ca_file = options.ca_file and str(Path(options.ca_file).absolute())
    key = "" if identity else load_api_key(options.key)
    role = (identity.role, str(identity.token_file)) if identity else ()
    connection = Connection(options.address, tenant, key, ca_file, options.deadline_s, *role)
    kafka_ca_file = str(home_expanded(kafka_ca_cert) or "")
    worker = Worker(path, connection, KafkaOptions(kafka, kafka_tls, kafka_ca_file))

    def stop(*_: object) -> None:
        for number in _STOP_SIGNALS:
            signal.signal(number, signal.SIG_DFL)
        worker.stopping.set()

    def on_ready(names: list[str]) -> None:
        for number in _STOP_SIGNALS:
            signal.signal(number, stop)
        say(f"ready: running {', '.join(names)}")

    configure_logging(is_final=False)
    worker.run(on_ready, replace)


@app.command("list")
def list_functions(context: typer.Context, as_json: AsJson = False) -> None:
    """List the functions, with their numbers of waiting, failed and lost events.

    Example: [bold]holdfast function list[/]
    """
    with connection_of(context).cluster() as cluster:
        functions = cluster.functions.list()
    columns = ("function", "source", "lag", "failures", "last error", "lost")
    print_listing(columns, map(_cells, functions), map(asdict, functions), as_json)


def _cells(it: FunctionInfo) -> tuple[object, ...]:
    error = it.problem or it.last_error or "-"
    return it.name, it.source or "-", it.lag, it.failures, error, it.lost


@app.command("replay")
def replay(
    context: typer.Context,
    name: Name,
    since: Annotated[
        float | None,
        time_option("Replay all events of this recent time instead, such as 2h.", 0.001),
    ] = None,
) -> None:
    """Deliver a function's dead letters again.

    Example: [bold]holdfast function replay shout[/]
    """
    since_ms = None if since is None else int(1000 * max(0, time.time() - since))
    with connection_of(context).cluster() as cluster:
        count = cluster.functions.replay(name, since_ms=since_ms)
    say(f"queued {counted(count, 'event')} for function {name}")


@app.command("backfill")
def backfill(context: typer.Context, name: Name) -> None:
    """Call a function for each file that exists.

    Example: [bold]holdfast function backfill shout[/]
    """
    with connection_of(context).cluster() as cluster:
        cluster.functions.backfill(name)
    say(f"started a backfill of function {name}")


@app.command("delete")
def delete(context: typer.Context, name: Name, yes: Yes = False) -> None:
    """Delete a function with its trigger, its waiting events and its dead letters.

    Example: [bold]holdfast function delete shout[/]
    """
    confirm_unless(yes, f"Delete function {name} and its events?")
    with connection_of(context).cluster() as cluster:
        cluster.functions.delete(name)
    say(f"deleted function {name}")
