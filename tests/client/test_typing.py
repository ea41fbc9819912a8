"""The public types hold for a user's program under mypy's strict rules."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

HERE = Path(__file__).parent
ROOT = HERE.parent.parent


@pytest.mark.full
@pytest.mark.slow
def test_a_correct_program_passes_and_mistakes_are_found(tmp_path: Path) -> None:
    wrong = tmp_path / "wrong.py"
    wrong.write_text(
        "import holdfast\n"
        "def use(space: holdfast.Space) -> str:\n"
        "    return space.match(['text'])\n"
    )
    options = ("--strict", "--no-error-summary", "--cache-dir", os.devnull)
    command = [sys.executable, "-m", "mypy", *options, HERE / "typing_user.py", wrong]
    done = subprocess.run(command, capture_output=True, text=True, timeout=280, cwd=ROOT)
    assert all("wrong.py:3:" in line for line in done.stdout.splitlines()), done.stdout
    assert 'List item 0 has incompatible type "str"' in done.stdout, done.stderr
    assert 'expected "str"' in done.stdout
