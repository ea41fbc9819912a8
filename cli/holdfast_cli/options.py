"""Options that several commands share, their parsers, and the confirmation prompt."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any

import typer
from typer.core import TyperGroup

from holdfast_kvstore.settings.config_file import expand_home
from holdfast_kvstore.settings.option_parsers import size, time_option
from holdfast_kvstore.settings.units import parse_size
from holdfast_kvstore.text import printable
from holdfast_kvstore.version import VERSION

CONNECTION_PANEL = "Connection options (before or after the command)"


class GroupWithGlobalOptions(TyperGroup):
    """The top-level command group. It accepts connection options before or after the command.

    If a command has its own option with the name of a global one, its own option is used.
    """

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Moves the global options in front of the command, then parses as usual."""
        names = {
            name
            for parameter in self.params
            if getattr(parameter, "rich_help_panel", None) == CONNECTION_PANEL
            for name in parameter.opts
        }
        command: Any = self
        moved: list[str] = []
        rest: list[str] = []
        position = 0
        while position < len(args) and args[position] != "--":
            word = args[position]
            name, has_value, _ = word.partition("=")
            own = None if command is self else _option_of(command, name)
            is_global = own is None and name in names
            takes_value = is_global or (own is not None and not own.is_flag)
            words = args[position : position + (2 if takes_value and not has_value else 1)]
            if is_global and not has_value and len(words) == 1 and not ctx.resilient_parsing:
                ctx.fail(f"Option '{name}' requires an argument.")
            (moved if is_global else rest).extend(words)
            command = getattr(command, "commands", {}).get(word, command)
            position += len(words)
        return super().parse_args(ctx, [*moved, *rest, *args[position:]])


def _option_of(command: Any, name: str) -> Any:
    options = (each for each in command.params if each.param_type_name == "option")
    return next((option for option in options if name in option.opts), None)


def byte_rate(text: str) -> int:
    """Parses a rate such as `2GiB/s` or `500MB` into bytes per second. A plain number is MiB/s."""
    amount = text.strip().removesuffix("/s").removesuffix("/S")
    if amount.endswith(("Kb", "kb", "Mb", "Gb", "Tb", "bit", "bps")):
        raise typer.BadParameter(
            f"{text!r} looks like bits: write bytes, such as 500MB/s or 2GiB/s"
        )
    try:
        return parse_size(amount if amount[-1:].isalpha() else f"{amount}MiB")
    except ValueError:
        raise typer.BadParameter(
            f"{text!r} is not a rate in whole bytes per second: write it like 500MB/s or 1.5GiB/s"
        ) from None


def home_expanded(path: Path | None) -> Path | None:
    """Expands `~`, which a shell leaves alone in `--data=~/x` and in quotes."""
    return None if path is None else expand_home(path)


def path_option(text: str, *names: str, **more: Any) -> Any:
    """Returns a `typer.Option` with the help `text`, in whose path `~` is expanded."""
    return typer.Option(*names, help=text, callback=home_expanded, **more)


def repeatable(name: str, text: str, metavar: str = "NAME", **more: Any) -> Any:
    """Returns a `typer.Option` whose help says that it can be given more than once."""
    return typer.Option(name, help=f"{text}. Repeatable.", metavar=metavar, **more)


def confirm_unless(is_confirmed: bool, question: str) -> None:
    """Asks the user, unless an option such as --yes was given. A refusal ends the command."""
    if not is_confirmed:
        typer.confirm(printable(question), abort=True)


def _show_version(wanted: bool) -> None:
    if wanted:
        typer.echo(f"holdfast {VERSION}")
        raise typer.Exit


def _option(help_text: str, name: str, variable: str) -> object:
    # Name the environment variable in the text: Typer's own note does not fit in 80 columns.
    return typer.Option(
        name,
        envvar=variable,
        help=f"{help_text} Variable: {variable}.",
        show_default=False,
        show_envvar=False,
        rich_help_panel=CONNECTION_PANEL,
    )


Address = Annotated[
    str | None,
    _option("Metadata nodes as host:port, comma-separated.", "--address", "HOLDFAST_ADDRESS"),
]
Tenant = Annotated[str | None, _option("Tenant to act on.", "--tenant", "HOLDFAST_TENANT")]
Key = Annotated[
    str | None,
    _option("An API key or access key, as file:PATH or env:NAME.", "--key", "HOLDFAST_KEY"),
]
AssumedRole = Annotated[
    str | None,
    typer.Option(
        "--role",
        help="Instead of a key: a role, as TENANT/NAME or an ARN. Variable: HOLDFAST_ROLE.",
        rich_help_panel=CONNECTION_PANEL,
    ),
]
TokenFile = Annotated[
    Path | None,
    typer.Option(
        help="The OIDC token for --role. Variable: HOLDFAST_TOKEN_FILE.",
        rich_help_panel=CONNECTION_PANEL,
    ),
]
ClusterSecret = Annotated[
    str | None,
    _option(
        "The cluster secret, for operators, as file:PATH or env:NAME.",
        "--secret",
        "HOLDFAST_SECRET",
    ),
]
CaCertificate = Annotated[
    str | None,
    _option(
        "PEM certificate of the CA that signed the metadata nodes' certificates; turns on TLS.",
        "--ca-cert",
        "HOLDFAST_CA_CERT",
    ),
]
ContextPath = Annotated[
    Path | None,
    _option(
        "File with defaults for these options, instead of context.toml in ~/.config/holdfast.",
        "--context",
        "HOLDFAST_CONTEXT",
    ),
]
Deadline = Annotated[
    float,
    time_option(
        "Timeout of a metadata call, such as 30s.",
        0.1,
        names=["--deadline"],
        rich_help_panel=CONNECTION_PANEL,
    ),
]
ShowVersion = Annotated[
    bool,
    typer.Option("--version", callback=_show_version, is_eager=True, help="Print the version."),
]
AsJson = Annotated[bool, typer.Option("--json", help="Print one JSON document.")]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]
LongYes = Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")]
ForceYes = Annotated[bool, typer.Option("--force", help="Do not ask for confirmation.")]
Recursive = Annotated[
    bool, typer.Option("--recursive", "-r", "-R", help="Include all that directories hold.")
]
QuotaBytes = Annotated[
    int | None,
    typer.Option(
        "--quota",
        help="Limit on the files' total size, such as 2TiB; a plain number is MiB; 0 means none.",
        parser=lambda text: size("MiB")(text) << 20,
        metavar="SIZE",
    ),
]
QuotaFiles = Annotated[
    int | None, typer.Option(help="Limit on the number of files; 0 means none.", min=0)
]
ExistOk = Annotated[
    bool, typer.Option("--exist-ok", help="Succeed if it exists with these settings.")
]
AcceptFewHosts = Annotated[
    bool, typer.Option("--force", help="Accept lower fault tolerance if there are too few hosts.")
]
Overwrite = Annotated[bool, typer.Option("--force", help="Overwrite the file if it exists.")]
MetricsListen = Annotated[
    str | None,
    typer.Option(
        help="Serve Prometheus metrics here. Any host other than loopback needs a token.",
        metavar="HOST:PORT",
    ),
]
MetricsToken = Annotated[
    str | None,
    typer.Option(
        help="Bearer token that a scrape must present: file:PATH or env:NAME.", metavar="REFERENCE"
    ),
]
