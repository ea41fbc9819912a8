"""Rewraps the commands' docstrings to the terminal's width for `--help`."""

from __future__ import annotations

import inspect

import typer

_EPILOG = "For connection options such as --address and --tenant, see `holdfast --help`."
_OFFLINE = ("up", "down", "logs", "metanode", "datanode", "completion", "recover")


def join_paragraphs(app: typer.Typer) -> None:
    """Gives every command of `app` and its groups its docstring with one line a paragraph."""
    for command in app.registered_commands:
        if command.callback is not None:
            command.help = _joined(inspect.getdoc(command.callback) or "")
            if command.name not in _OFFLINE:
                command.epilog = _EPILOG
    for group in app.registered_groups:
        if group.typer_instance is not None:
            join_paragraphs(group.typer_instance)


def _joined(text: str) -> str:
    return "\n\n".join(" ".join(paragraph.split()) for paragraph in text.split("\n\n"))
