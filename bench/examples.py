"""Runs the examples in bench/native, which measure what has no Python interface."""

from __future__ import annotations

import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
TIMEOUT_S = 1800
CARGO_OPTIONS = ("--manifest-path", f"{ROOT}/native/Cargo.toml", "--locked", "--release", "--quiet")


def run_example(name: str, *arguments: str) -> str:
    """Builds an example if necessary, runs it, and returns what it printed."""
    command = ["cargo", "run", *CARGO_OPTIONS, "-p", "holdfast-bench", "--example", name, "--"]
    done = subprocess.run(
        [*command, *arguments], check=True, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT_S
    )
    return done.stdout
