"""The model of a subtree that a mount changes under leases, and others then use. Pure."""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from tests.chaos.history import Interval

LOST_SPAN_S_MAX = 1.5
"""A second, and slack for a loaded machine."""
DELAY_S_MAX = 7.0
"""A lease, a second, and slack."""
_AFTERMATH_S = 10.0
_CUTTING_OFF = ("leader", "leader_partition", "full")
"""The faults during which a running mount can neither commit nor extend its delegation."""


class File(NamedTuple):
    mode: int
    content: bytes


Tree = dict[str, File | None]
"""By path. A directory is None."""


class Change(NamedTuple):
    """It takes effect as a whole. `create` also empties a file, and `put` replaces one."""

    kind: Literal["create", "append", "chmod", "mkdir", "remove", "rename", "link", "fsync", "put"]
    path: str
    target: str = ""
    data: bytes = b""
    mode: int = 0o644

    def applied_to(self, old: Tree) -> Tree:
        tree, path, file = dict(old), self.path, old.get(self.path)
        match self.kind:
            case "create":
                tree[path] = File(file.mode if file else self.mode, b"")
            case "put":
                tree[path] = File(file.mode if file else self.mode, self.data)
            case "append":
                tree[path] = File(file.mode, file.content + self.data)
            case "chmod":
                tree[path] = File(self.mode, file.content)
            case "mkdir":
                tree[path] = None
            case "remove":
                tree.pop(path, None)
            case "link":
                tree[self.target] = file
            case "rename":
                for each in old:
                    if f"{each}/".startswith(f"{path}/"):
                        tree[self.target + each[len(path) :]] = tree.pop(each)
        return tree

    def __str__(self) -> str:
        return f"{self.kind} {self.path} {self.target or len(self.data) or ''}"


class View(NamedTuple):
    """What a client has found."""

    client: str
    tree: Tree


@dataclass
class Round:
    """The mount makes changes. Another client then looks at the subtree, and changes it."""

    mount: str
    is_write_back: bool
    base: Tree
    changes: list[Change]
    start_s: float
    times_s: list[tuple[float, float]] = field(default_factory=list)
    """The start and end of each acknowledged change. The next one may have taken effect."""
    seen: View | None = None
    foreign: Change | None = None
    delay_s: float = 0
    """The longest that one of the other client's calls took."""
    has_reported_loss: bool = False
    """Whether the `fsync` after the other client's change has failed."""
    final: list[View] = field(default_factory=list)
    end_s: float = 0

    def states(self) -> list[Tree]:
        """Returns the tree after each prefix of the changes."""
        states = [self.base]
        for change in self.changes[: len(self.times_s) + 1]:
            states.append(change.applied_to(states[-1]))
        return states

    def __str__(self) -> str:
        lines = [f"from {self.start_s:.3f} s to {self.end_s:.3f} s, on {_text(self.base)}"]
        lines += [
            f"  {start_s:8.3f} {end_s:8.3f}  {change}"
            for (start_s, end_s), change in zip(self.times_s, self.changes, strict=False)
        ]
        lines += [f"  failed: {it}" for it in self.changes[len(self.times_s) :][:1]]
        lines += [f"  {it.client} finds {_text(it.tree)}" for it in filter(None, [self.seen])]
        lines += [f"  another client: {self.foreign}, after {self.delay_s:.3f} s"]
        return "\n".join(lines + [f"  {it.client} finds {_text(it.tree)}" for it in self.final])


def rule_broken(played: Round, intervals: Sequence[Interval]) -> str:
    """Returns the first rule that a round breaks, or ""."""

    def causes(aftermath_s: float) -> set[str]:
        start_s, end_s = played.start_s - aftermath_s, played.end_s
        return {it.cause for it in intervals if it.start_s <= end_s and start_s <= it.end_s}

    mount, count = played.mount, len(played.times_s)
    is_killed = mount in causes(0)
    may_lapse = f"{mount} lapsed" in causes(0) or not causes(_AFTERMATH_S).isdisjoint(_CUTTING_OFF)
    states, durable = played.states(), _durable(played)
    seen = [index for index, state in enumerate(states) if state == played.seen.tree]
    if not seen:
        return "not_a_prefix"
    if seen[-1] < durable:
        return "lost_change"
    if seen[-1] < count and not (is_killed or may_lapse):
        return "hidden_change"
    if any(it.tree != played.final[0].tree for it in played.final):
        return "stale_cache"
    applied = [played.foreign.applied_to(state) for state in states]
    kept = max((at for at, it in enumerate(applied) if it == played.final[0].tree), default=-1)
    if kept < 0:
        return "not_a_prefix"
    if kept < max(seen[0], durable):
        return "lost_change"
    if kept < count and not is_killed:
        late = played.changes[seen[0] : kept + 1]
        if not (may_lapse and any(played.foreign.path in (it.path, it.target) for it in late)):
            return "lost_change"
        if not played.has_reported_loss:
            return "unreported_loss"
    if played.has_reported_loss and not may_lapse:
        return "io_error"
    is_undisturbed = all(it.startswith("mount") for it in causes(_AFTERMATH_S))
    return "deadline" if played.delay_s > DELAY_S_MAX and is_undisturbed else ""


def _durable(played: Round) -> int:
    """Returns how many changes no fault may take away or hide."""
    if not played.is_write_back:
        return len(played.times_s)
    durable = 0
    for count, (change, (_, end_s)) in enumerate(
        zip(played.changes, played.times_s, strict=False), 1
    ):
        if change.kind == "fsync" or end_s < played.times_s[-1][0] - LOST_SPAN_S_MAX:
            durable = count
    return durable


def _text(tree: Tree) -> str:
    return " ".join(
        f"{path}({it.mode:o},{len(it.content)},{zlib.crc32(it.content):x})" if it else f"{path}/"
        for path, it in sorted(tree.items())
    )
