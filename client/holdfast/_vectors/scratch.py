"""Keeps Lance's temporary files off the disks, for the indexes of an encrypted cluster."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from threading import Lock

from holdfast._vectors.mount import Mount
from holdfast_kvstore.runtime import private_directories

_lock = Lock()
_builds: set[object] = set()


@cache
def _directory() -> Path:
    private_directories.sweep(private_directories.IN_MEMORY)
    return private_directories.claim(private_directories.IN_MEMORY)


@contextmanager
def private_scratch(mount: Mount) -> Iterator[None]:
    """Points Lance at a directory in memory while it builds an index, if the cluster is encrypted.

    Lance takes that directory from the process's TMPDIR alone. `putenv` leaves `os.environ` as it
    is, so Python's own temporary files stay where they were.
    """
    if not mount.volume.info().is_encrypted:
        yield
        return
    with _lock:
        os.putenv("TMPDIR", _directory())
        _builds.add(build := object())
    try:
        yield
    finally:
        with _lock:
            _builds.remove(build)
            if not _builds:
                os.putenv("TMPDIR", os.environ.get("TMPDIR", "/tmp"))
