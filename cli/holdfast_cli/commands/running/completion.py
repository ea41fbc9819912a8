"""`holdfast completion`: prints a shell completion script."""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated

import typer
from typer.completion import shell_complete


class Shell(StrEnum):
    """The supported shells."""

    BASH = "bash"
    ZSH = "zsh"
    FISH = "fish"


def completion(
    context: typer.Context, shell: Annotated[Shell, typer.Argument(help="The shell.")]
) -> None:
    """Print a shell completion script.

    `holdfast --install-completion` installs the script for your current shell.

    Example: [bold]holdfast completion bash > /etc/bash_completion.d/holdfast[/]
    """
    root = context.find_root()
    shell_complete(root.command, {}, "holdfast", "_HOLDFAST_COMPLETE", f"source_{shell.value}")
