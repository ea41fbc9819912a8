"""Writes the context file, which lets commands reach a local cluster without options."""

from __future__ import annotations

import os
from dataclasses import asdict
from pathlib import Path

import tomli_w

from holdfast import Context
from holdfast.errors import ConfigInvalid
from holdfast.local_cluster.directory import write_private


def store_context(context: Context, path: Path) -> None:
    """Writes `context` so that only its owner may read it; `Context.load` reads it."""
    path.parent.mkdir(parents=True, exist_ok=True)
    write_private(path, tomli_w.dumps(asdict(context)).rstrip("\n"))


class ContextFile:
    """The context file while a local cluster runs.

    Another cluster's context is kept in a backup file meanwhile, so that it survives a crash.
    """

    def __init__(self, path: Path) -> None:
        """Raises ConfigInvalid if the file exists and is not a context file."""
        Context.load(path)
        self.path = path
        self.backup: Path | None = None
        self._written: Context | None = None
        self._replaced = Context()

    def write(self, context: Context) -> Context | None:
        """Writes the file. Returns the context of another cluster that it replaces, if any."""
        found = Context.load(self.path)
        # The same secret file means an earlier run of this cluster.
        replaces = found.secret != context.secret and _is_usable(found)
        if replaces:
            self._replaced = found
            self.backup = self.path.with_name(f"{self.path.name}.{os.urandom(4).hex()}.bak")
            self.backup.touch(0o600, exist_ok=False)
            self.backup.write_bytes(self.path.read_bytes())
        self._written = context
        store_context(context, self.path)
        return found if replaces else None

    def restore(self, keep: bool) -> None:
        """Restores the replaced context, or else deletes the file unless `keep` is set.

        If the file has been changed since, it stays, and so does a backup that is still usable.
        """
        backup = self.backup if self.backup is not None and self.backup.exists() else None
        if backup is not None and not _is_usable(self._replaced):
            backup.unlink()
            backup = None
        if not self._is_unchanged():
            return
        if backup is not None:
            self.path.write_bytes(backup.read_bytes())
            backup.unlink()
        elif not keep:
            self.path.unlink()

    def _is_unchanged(self) -> bool:
        try:
            return Context.load(self.path) == self._written
        except ConfigInvalid:
            return False


def _is_usable(context: Context) -> bool:
    """Whether a context is not empty, and names no file that was deleted with its cluster."""
    named = (one[5:] for one in (context.key, context.secret) if one.startswith("file:"))
    return context != Context() and all(Path(path).exists() for path in named)
