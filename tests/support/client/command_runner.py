"""Runs `holdfast` in the test's own process."""

from __future__ import annotations

import io
import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest

import holdfast
from holdfast._context import Context
from holdfast_cli import main
from holdfast_cli.commands.running.up import store_context
from holdfast_cli.exit_codes import ExitCode

Run = Callable[..., "Done"]


@dataclass(frozen=True)
class Done:
    """What a command printed."""

    stdout: str
    stderr: str

    @property
    def output(self) -> str:
        return self.stdout + self.stderr


def runner(running: holdfast.LocalCluster, context: Path) -> Run:
    """Runs `holdfast ARGUMENTS` in this process, with a context file for `running`."""
    reach = Context(
        address=running.address,
        tenant=running.tenant,
        key=f"file:{running.directory / 'tenant.key'}",
        secret=f"file:{running.secret_path}",
    )
    store_context(reach, context)

    return partial(run_with, {"HOLDFAST_CONTEXT": str(context)})


def run_with(
    variables: Mapping[str, str],
    *arguments: str,
    stdin: str = "",
    expect: ExitCode | None = ExitCode.OK,
) -> Done:
    """Runs `holdfast ARGUMENTS` in this process, with further environment variables.

    Unless it sets a deadline or is expected to reach one, the command gets a long one. If `expect`
    is None, any exit status will do.
    """
    has_deadline = any(word.startswith("--deadline") for word in arguments)
    if arguments and not has_deadline and expect != ExitCode.UNAVAILABLE:
        arguments = ("--deadline", "60", *arguments)
    standard_input = io.TextIOWrapper(io.BytesIO(stdin.encode()))
    written, told = io.BytesIO(), io.BytesIO()
    stdout = io.TextIOWrapper(written, write_through=True)
    stderr = io.TextIOWrapper(told, write_through=True)
    with pytest.MonkeyPatch.context() as patch:
        for name, value in {"COLUMNS": "200", **variables}.items():
            patch.setenv(name, value)
        patch.setattr(sys, "argv", ["holdfast", *arguments])
        patch.setattr(sys, "stdin", standard_input)
        patch.setattr(sys, "stdout", stdout)
        patch.setattr(sys, "stderr", stderr)
        try:
            main()
            code: object = ExitCode.OK
        except SystemExit as ending:
            code = ending.code or ExitCode.OK
    done = Done(written.getvalue().decode(), told.getvalue().decode())
    assert expect in (None, code), done
    return done
