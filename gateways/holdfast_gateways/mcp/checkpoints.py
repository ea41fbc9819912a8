"""The tools checkpoint and undo. Their docstrings are what a model is told.

The names of the snapshots hold the whole history, so it outlives the server. An undo saves the
present state as `checkpoint-mcp-7.before-undo-to-3`, which says that what follows descends from 3.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

from mcp.server.mcpserver.exceptions import ToolError

from holdfast import Cluster, Volume
from holdfast.errors import (
    AlreadyExists,
    FailedPrecondition,
    HoldfastError,
    NotFound,
    OutcomeUnknown,
    PermissionDenied,
    QuotaExceeded,
)
from holdfast_kvstore.objects.limits import CHECKPOINT_PREFIX, CHECKPOINTS_MAX

_PREFIX = f"{CHECKPOINT_PREFIX}mcp-"
"""Sets them apart from a user's snapshots such as `checkpoint-1000`, which are never dropped."""
_NAME = re.compile(rf"{_PREFIX}(\d+)(?:\.before-undo-to-(\d+)|-[\w-]+)?")
_LABEL_CHARACTERS_MAX = 36


class Checkpoint(NamedTuple):
    """A snapshot that this server, or an earlier one, has taken."""

    number: int
    name: str
    position: int
    undone_to: int
    """The checkpoint that an undo returned to after it took this one, or 0."""
    is_of_clone: bool
    """Whether it shows that the volume is a clone, which a key for only the clone is not told."""


class Checkpoints:
    """Takes checkpoints, and tells this server's changes from those of other writers."""

    def __init__(self, cluster: Cluster, volume: Volume, has_origin: bool) -> None:
        self._cluster = cluster
        self._volume = volume
        self._has_origin = has_origin
        self.changes = 0
        """The entries that this server has added to the change log. Each call adds one."""
        self._changes_at: dict[str, int] = {}
        """`changes` at each checkpoint. After any other checkpoint, no change counts as its own."""
        self._is_prepared = False
        self.warning = ""
        """What the next result must say about a first checkpoint that could not be taken."""

    def checkpoint(self, label: str = "") -> str:
        """Save the state of all files, at once and without copying them, so that undo can return
        to it and diff can compare with it. Do this before a risky step. `label` is a few words."""
        words = "-".join(re.findall(r"[A-Za-z0-9_]+", label))[:_LABEL_CHARACTERS_MAX]
        return f"Saved {self._take(words and f'-{words}').name}."

    def undo(self, checkpoint: str = "") -> str:
        """Return all files to the last checkpoint, or to the named `checkpoint`. Call it again to
        go further back. One was taken before the first change. The present state is saved first,
        so you can undo an undo."""
        target = self.named(checkpoint) if checkpoint else self._previous()
        self._count_foreign(target, self._volume.info().position)
        saved = self._take(f".before-undo-to-{target.number}", kept=target)
        try:
            foreign = self._count_foreign(target, saved.position)
            self._volume.rollback(target.name, if_position=saved.position)
        except (HoldfastError, ToolError) as error:
            if not isinstance(error, OutcomeUnknown):
                self._volume.delete_snapshot(saved.name)
            raise
        self.changes += 1
        text = f"Returned to {target.name}. To take that back, undo to {saved.name}."
        if foreign:
            text += f" That also keeps {foreign} undone change(s) of other sessions or of a pull."
        return text

    @contextmanager
    def changing(self) -> Iterator[None]:
        """Surrounds a call that makes one change."""
        self.prepare()
        yield
        self.changes += 1

    def prepare(self) -> None:
        """Takes a checkpoint before this server's first change, unless undo has one to go to."""
        if self._is_prepared:
            return
        try:
            known = self.all()
            if not known or not (self._is_clone(known[-1]) or known[-1].name in self._changes_at):
                with suppress(AlreadyExists):  # Another server has just taken it.
                    self._take("-start")
            self._changes_at = {it.name: self.changes for it in known} | self._changes_at
        except (PermissionDenied, QuotaExceeded, FailedPrecondition) as error:
            self.warning = f"\n[Changes cannot be undone, as no checkpoint was taken: {error}]"
        self._is_prepared = True

    def all(self) -> list[Checkpoint]:
        """Returns the checkpoints, oldest first."""
        return sorted(
            Checkpoint(int(name[1]), name[0], it.position, int(name[2] or 0), it.is_checkpoint)
            for it in self._volume.snapshots()
            if (name := _NAME.fullmatch(it.name.partition("@")[2]))
        )

    def named(self, name: str) -> Checkpoint:
        """Returns the newest checkpoint that has this name or label."""
        known = self.all()
        for each in reversed(known):
            if each.name in (name, f"{_PREFIX}{each.number}-{name.replace(' ', '-')}"):
                return each
        names = ", ".join(each.name for each in known) or "none"
        raise ToolError(f"there is no such checkpoint: name one of those that exist ({names})")

    def opened(self, checkpoint: Checkpoint) -> Volume:
        """Returns the files of a checkpoint."""
        return self._cluster.volume(f"{self._volume.name.partition('@')[0]}@{checkpoint.name}")

    def _previous(self) -> Checkpoint:
        """Returns the newest checkpoint that the present state descends from, and differs from."""
        wanted = 0
        for each in reversed(self.all()):
            if wanted and each.number > wanted:
                continue
            wanted = 0 if each.number == wanted else each.undone_to
            if not wanted and any(self.opened(each).diff(self._volume)):
                return each
        raise ToolError("there is nothing to undo: no earlier checkpoint differs from the files")

    def _is_clone(self, checkpoint: Checkpoint) -> bool:
        return self._has_origin or checkpoint.is_of_clone

    def _count_foreign(self, target: Checkpoint, position: int) -> int:
        """Returns the number of others' changes since `target`. Only a clone may have any."""
        own = self.changes - self._changes_at.get(target.name, self.changes)
        foreign = position - target.position - own
        if foreign and not self._is_clone(target):
            raise ToolError(
                f"another writer or session has changed the volume since {target.name}, and an "
                "undo would discard that work: use diff, and revert your own changes with edit"
            )
        return foreign

    def _take(self, suffix: str, kept: Checkpoint | None = None) -> Checkpoint:
        known = self.all()
        if (
            sum(f"@{CHECKPOINT_PREFIX}" in it.name for it in self._volume.snapshots())
            >= CHECKPOINTS_MAX
        ):
            for each in (it for it in known[1:] if it != kept):
                with suppress(PermissionDenied, NotFound):
                    self._volume.delete_snapshot(each.name)
                    self._changes_at.pop(each.name, None)
                    break
        number = known[-1].number + 1 if known else 1
        name = f"{_PREFIX}{number}{suffix}"
        info = self._volume.snapshot(name).info()
        self._changes_at[name] = self.changes
        return Checkpoint(number, name, info.position, 0, info.is_checkpoint)
