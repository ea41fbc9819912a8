"""What some tests need, and an ordinary user may be unable to get.

Such a test is skipped with its reason. With `CI=true` it fails instead, so that a green run in CI
has left nothing out. A test that needs hardware, such as a GPU, is skipped in the usual way.
"""

from __future__ import annotations

import functools
import os
import subprocess
from pathlib import Path
from typing import NoReturn

import pytest

from ops import programs
from ops.program_sources import MissingProgramError

_PROBE_S = 60


def lacking(reason: str) -> NoReturn:
    """Skips the running test, or fails it with `CI=true`."""
    __tracebackhide__ = True  # The summary then names the caller's line.
    if os.environ.get("CI") == "true":
        pytest.fail(f"{reason} (with CI=true, this test must not be skipped)", pytrace=False)
    pytest.skip(reason)


def require_root(purpose: str) -> None:
    """Requires root. `purpose` continues the words "needs root to"."""
    if os.geteuid() != 0:
        lacking(f"needs root to {purpose}")


def require_namespaces(*options: str) -> None:
    """Requires that `unshare` works with these options, which a container or AppArmor can deny."""
    if refusal := _refusal_of(("unshare", *options, "true")):
        lacking(f"needs the right to run `unshare {' '.join(options)}`: {refusal}")


def require_fuse() -> None:
    """Requires that this user can mount a volume."""
    from holdfast_gateways.fuse.mount_points import missing_requirement

    if missing := missing_requirement():
        lacking("needs a FUSE mount, but {}: {}".format(*missing))


def require_program(name: str) -> Path:
    """Returns the path of one of the programs that `ops.programs` lists as optional."""
    assert name in programs.OPTIONAL, f"everyone can install {name}: use ops.programs.find"
    try:
        return programs.find(name)
    except MissingProgramError as error:
        lacking(str(error))


@functools.cache
def _refusal_of(command: tuple[str, ...]) -> str:
    try:
        ended = subprocess.run(command, capture_output=True, text=True, timeout=_PROBE_S)
    except FileNotFoundError as error:
        return str(error)
    return (ended.stderr.strip() or f"exit status {ended.returncode}") if ended.returncode else ""
