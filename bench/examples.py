"""Runs the examples of the native workspace, which measure what has no Python interface."""

from __future__ import annotations

import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
TIMEOUT_S = 1800


def run_example(crate: str, name: str, *arguments: str) -> str:
    """Builds an example if necessary, runs it, and returns what it printed."""
    command = ["cargo", "run", "--manifest-path", str(ROOT / "native/Cargo.toml"), "--locked"]
    command += ["--release", "--quiet", "-p", f"holdfast-{crate}", "--example", name, "--"]
    done = subprocess.run(
        [*command, *arguments], check=True, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT_S
    )
    return done.stdout
