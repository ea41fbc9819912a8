"""The cluster that `holdfast up` keeps when no directory is named: one for each context file."""

from __future__ import annotations

import hashlib
import json
import os
import shutil
from collections.abc import Collection
from dataclasses import replace
from pathlib import Path

from holdfast.errors import FailedPrecondition
from holdfast.local_cluster import LocalLayout
from holdfast.local_cluster.directory import ClusterDirectory

_REMEMBERED = {
    "data_nodes": "data_nodes",
    "metadata_nodes": "metadata_nodes",
    "arena_mib": "arena_mib",
    "flash_mib": "flash_mib",
    "durable_flash": "flash_mib",
    "tenant": "tenant",
}
"""The fields of the layout that decide which data the cluster finds, and the option of each."""


def _root() -> Path:
    share = Path(os.environ.get("XDG_DATA_HOME") or Path.home() / ".local/share")
    return (share / "holdfast" / "clusters").resolve()


def default_directory(context_path: Path) -> Path:
    """Returns the directory of the cluster that belongs to a context file."""
    digest = hashlib.sha256(os.fsencode(context_path.resolve())).hexdigest()
    (root := _root()).mkdir(0o700, parents=True, exist_ok=True)
    return root / f"{context_path.stem}-{digest[:8]}"


def as_before(layout: LocalLayout, directory: Path, given: Collection[str]) -> LocalLayout:
    """Returns `layout` with the values of the last run for the options that were not `given`."""
    try:
        before = json.loads((directory / "cluster.json").read_text())["layout"]
        kept = {name: before[name] for name, option in _REMEMBERED.items() if option not in given}
    except (OSError, ValueError, KeyError, TypeError):  # The start reports a damaged file.
        return layout
    return replace(layout, **kept)


def check_deletable(directory: Path) -> None:
    """Raises FailedPrecondition for a directory that the user chose, as it may hold other files."""
    if directory.resolve().parent != _root() and not ClusterDirectory.is_temporary(directory):
        raise FailedPrecondition(
            f"{directory} was named with --data, and may hold other files: run `holdfast down` "
            "without --delete, and then remove it yourself"
        )


def delete(directory: Path) -> None:
    """Deletes a stopped cluster. Raises FailedPrecondition if it has been started again."""
    if directory.exists():
        folder = ClusterDirectory(directory)
        folder.lock()
        shutil.rmtree(directory)
        folder.remove()
