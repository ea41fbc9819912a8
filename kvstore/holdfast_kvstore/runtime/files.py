"""Reads, syncs and replaces files, and raises the limit on open files."""

from __future__ import annotations

import os
import resource
from pathlib import Path


def read_value(path: Path) -> str:
    """Returns the stripped text of a kernel file, or "" if it cannot be read."""
    try:
        return path.read_text().strip()
    except OSError:
        return ""


def sync(path: Path) -> None:
    """Makes a file, or the names in a folder, survive a loss of power."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def replace_file(path: Path, partial: Path, data: bytes) -> None:
    """Writes and syncs `partial`, and then renames it to `path`. The folder is not synced."""
    with partial.open("wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    partial.replace(path)


def raise_descriptor_limit() -> int:
    """Lets this process open as many files as its hard limit allows, and returns that limit."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    return hard
