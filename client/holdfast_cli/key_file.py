"""Hands a new key to the user, who cannot retrieve it later."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Annotated, NamedTuple

import typer

from holdfast.errors import InvalidArgument
from holdfast_cli.options import home_expanded
from holdfast_cli.output.console import inform, say
from holdfast_cli.output_file import output_file

KeyFile = Annotated[
    Path | None,
    typer.Option(
        help="Write the key to this file, readable only by you, instead of printing it.",
        callback=home_expanded,
    ),
]


class IssuedKey(NamedTuple):
    """A secret, and how messages refer to it."""

    title: str
    secret: str


def issue_key(issue: Callable[[], IssuedKey], path: Path | None, force: bool) -> None:
    """Prints the key that `issue` creates, or writes it to `path`.

    The cluster keeps only a hash of the key, so the file is opened before the key is issued, and a
    key that cannot be written is printed.
    """
    if path is None:
        _print_key(issue())
        return
    key = None
    try:
        with output_file(path, overwrite=force, private=True) as file:
            key = issue()
            file.write(f"{key.secret}\n".encode())
    except (OSError, InvalidArgument):
        if key is not None:
            _print_key(key)
        raise
    say(f"wrote the {key.title} to {path}")


def _print_key(key: IssuedKey) -> None:
    inform(f"{key.title} (it cannot be shown again):")
    print(key.secret)
