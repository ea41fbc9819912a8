"""The tools checkpoint and undo. Their docstrings are what a model is told.

The names of the snapshots hold the whole history, so it outlives the server. An undo saves the
present state as `checkpoint-mcp-7.before-undo-to-3`, which says that what follows descends from 3.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import pairwise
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
_NAME = re.compile(rf"{_PREFIX}(\d+)(?:\.before-undo-to-(\d+)|\.merged|-[\w-]+)?")
_LABEL_CHARACTERS_MAX = 36
_MERGED = ".merged"
_NUMBER_ATTEMPTS = 8


class Checkpoint(NamedTuple):
    """A snapshot that this server, or an earlier one, has taken."""

    number: int
    name: str
    position: int
    undone_to: int
    """The checkpoint that an undo returned to after it took this one, or 0."""


class Checkpoints:
    """Takes checkpoints, and tells this server's changes from those of other writers."""

    def __init__(self, cluster: Cluster, volume: Volume) -> None:
        self._cluster = cluster
        self._volume = volume
        self._is_clone = volume.info().is_clone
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
        return f"Saved {self._take(_suffix(label)).name}."

    def note_merge(self) -> None:
        """Takes the checkpoint at which `undo` stops. Behind it, the next merge would take merged
        work out of the origin again."""
        try:
            self._take(_MERGED)
        except HoldfastError as error:
            self.warning = f"\n[Do not undo past this merge: no checkpoint was taken ({error}).]"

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
            text += (
                f" This has also undone {foreign} change(s) of other sessions or of a pull, which "
                "now exist only in that checkpoint."
            )
        return text

    @contextmanager
    def changing(self) -> Iterator[None]:
        """Surrounds a call that makes one change."""
        self.prepare()
        yield
        self.changes += 1

    def prepare(self) -> None:
        """Takes a checkpoint before this server's first change, unless the state has one."""
        if self._is_prepared:
            return
        try:
            known = self.all()
            if not known or known[-1].position != self._volume.info().position:
                self._take("-start")
            self._changes_at = {it.name: self.changes for it in known} | self._changes_at
        except (PermissionDenied, QuotaExceeded, FailedPrecondition) as error:
            self.warning = f"\n[Changes cannot be undone, as no checkpoint was taken: {error}]"
        self._is_prepared = True

    def all(self) -> list[Checkpoint]:
        """Returns the checkpoints, oldest first."""
        return sorted(
            Checkpoint(int(name[1]), name[0], it.position, int(name[2] or 0))
            for it in self._volume.snapshots()
            if (name := _NAME.fullmatch(it.name.partition("@")[2]))
        )

    def named(self, name: str) -> Checkpoint:
        """Returns the newest checkpoint that has this name or label."""
        known = self.all()
        for each in reversed(known):
            if each.name in (name, f"{_PREFIX}{each.number}{_suffix(name)}"):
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
            if not wanted and each.name.endswith(_MERGED):
                raise ToolError(
                    "there is nothing to undo since the last merge: name an earlier checkpoint "
                    "only if the next merge should take that work out of the origin again"
                )
        raise ToolError("there is nothing to undo: no earlier checkpoint differs from the files")

    def _count_foreign(self, target: Checkpoint, position: int) -> int:
        """Returns the number of others' changes since `target`. Only a clone may have any."""
        own = self.changes - self._changes_at.get(target.name, self.changes)
        foreign = position - target.position - own
        if foreign and not self._is_clone:
            raise ToolError(
                f"another writer or session has changed the volume since {target.name}, and an "
                "undo would discard that work: use diff, and revert your own changes with edit"
            )
        return foreign

    def _take(self, suffix: str, kept: Checkpoint | None = None) -> Checkpoint:
        for _ in range(_NUMBER_ATTEMPTS):
            known = self.all()
            self._make_room(known, kept)
            number = known[-1].number + 1 if known else 1
            with suppress(AlreadyExists):  # Another server has just taken this number.
                info = self._volume.snapshot(name := f"{_PREFIX}{number}{suffix}").info()
                self._changes_at[name] = self.changes
                return Checkpoint(number, name, info.position, 0)
        raise ToolError("other servers keep taking checkpoints of this volume: try again")

    def _make_room(self, known: list[Checkpoint], kept: Checkpoint | None) -> None:
        """At the limit, drops a checkpoint that only repeats another, or else the second oldest."""
        names = (it.name for it in self._volume.snapshots())
        if sum(f"@{CHECKPOINT_PREFIX}" in it for it in names) < CHECKPOINTS_MAX:
            return
        repeats = [
            each
            for last, each in pairwise(known)
            if last.undone_to and each.undone_to
            # Only undos lie between them, each of which takes one number and one position.
            if each.position - last.position == each.number - last.number
        ]
        for each in (it for it in (*repeats, *known[1:]) if it != kept):
            with suppress(PermissionDenied, NotFound):
                self._volume.delete_snapshot(each.name)
                self._changes_at.pop(each.name, None)
                return


def _suffix(label: str) -> str:
    words = "-".join(re.findall(r"[A-Za-z0-9_]+", label))[:_LABEL_CHARACTERS_MAX]
    return words and f"-{words}"
