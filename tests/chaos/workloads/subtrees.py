"""Mounts that mostly have their subtree to themselves, and so get read leases and delegations."""

from __future__ import annotations

import itertools
import stat
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from random import Random
from typing import Any

import holdfast
from tests.chaos.gateways import subtree_calls
from tests.chaos.gateways.mount import SUBTREE, Mount
from tests.chaos.gateways.process import ROOT, CallFailed, NotSent
from tests.chaos.gateways.subtree_model import Change, File, Round, Tree, View, rule_broken
from tests.chaos.history import Violation
from tests.chaos.workloads.interface import Workload
from tests.chaos.world import World

_DIRECTORIES = ("d0", "d1")
_TOP_FILES = ("f0", "f1", "f2", "f3")
_FOREIGN_FILE = "f9"
"""The mount never changes it."""
_FILES = (*_TOP_FILES, *(f"{it}/f{number}" for it in _DIRECTORIES for number in range(2)))
_SIZES = (30, 700, 6_000, 70_000)
_KINDS = ("create", "append", "append", "chmod", "remove", "rename", "link")
_STAT_LAG_S = 2.0
"""The promised 1.5 s, and slack."""
_RESTART_DEADLINE_S = 120.0
_FAULT_ERRORS = (
    *(holdfast.Unavailable, holdfast.DeadlineExceeded, holdfast.OutcomeUnknown),
    *(holdfast.StorageFull, holdfast.Expired),
)


class Subtrees(Workload):
    pause_s = 0.8
    """After a recall, a mount stays without a lease for almost this long."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._users = [_User(world, mount) for mount in world.subtree_mounts]
        self.threads = len(self._users)
        self._idle: SimpleQueue[_User] = SimpleQueue()
        for user in self._users:
            self._idle.put(user)

    def step(self, random: Random) -> None:
        user = self._idle.get_nowait()
        try:
            user.step(random)
        finally:
            self._idle.put(user)

    def shortfalls(self) -> list[tuple[str, str]]:
        found = []
        for user in self._users:
            wanted = "with deferred changes" if user.mount.is_write_back else "under a lease"
            if not user.outcomes[f"{user.mount.name} round {wanted}"]:
                found.append((user.mount.name, f"no round was {wanted}"))
        return found

    def check(self) -> list[Violation]:
        violations = []
        for user in self._users:
            name = user.mount.name
            user.mount.check_running()
            violations += [
                Violation(rule, str(played), name)
                for played in user.rounds
                if (rule := rule_broken(played, self.world.intervals))
            ]
        return violations

    def outcomes(self) -> Counter[str]:
        return sum((user.outcomes + user.mount.outcomes for user in self._users), Counter())


class _User:
    """Plays rounds in one directory, until a failure leaves its content uncertain."""

    def __init__(self, world: World, mount: Mount) -> None:
        self._world, self.mount = world, mount
        self._cluster = world.connect("tcp")
        self._volume = self._cluster.volume(mount.volume)
        self._numbers = itertools.count()
        self._top = ""
        self._tree: Tree = {}
        self.rounds: list[Round] = []
        self.outcomes: Counter[str] = Counter()

    @property
    def _prefix(self) -> str:
        return f"{SUBTREE}/{ROOT}/{self._top}/"

    def step(self, random: Random) -> None:
        if not self.mount.is_up:
            return
        try:
            if not self._top:
                self._top, self._tree = f"tree-{next(self._numbers)}", {}
                self._volume.mkdir(self._prefix)
                self._call(subtree_calls.is_synced)  # This takes an earlier round's loss.
            self._play(random)
        except (CallFailed, *_FAULT_ERRORS) as error:
            self._count(f"given up: {type(error).__name__}")
            self._top = ""

    def _play(self, random: Random) -> None:
        world, mount = self._world, self.mount
        changes = _random_changes(random, self._tree)
        played = Round(mount.name, mount.is_write_back, self._tree, changes, world.now())
        self._change(played, random.choice((0, 0, 0.06)))
        if not mount.is_write_back:
            self._view(0)  # This fills the caches that the other client's change must empty.
        mount.is_exposed.set()
        try:
            # No public call shows the leases.
            before = self._cluster.volume(mount.volume)._record
            # A read lease that is always recalled early is asked for ever more rarely.
            world.hold(0.02 if mount.is_write_back else random.choice((0.02, 3)))
        finally:
            mount.is_exposed.clear()
        played.seen = self._look(random, played)
        is_deferred = self._volume.info().position > before.position
        played.foreign = self._interfere(random, played)
        first = self._view(random.choice((0, 0, 0, _STAT_LAG_S)))
        played.has_reported_loss = not self._call(subtree_calls.is_synced)
        self._tree = self._read(self._volume)
        played.final = [View("the volume", self._tree), *first]
        played.end_s = world.now()
        self.rounds.append(played)
        if played.has_reported_loss or len(played.times_s) < len(changes):
            self._top = ""  # A file that lacks changes can no longer be renamed.
        facts = {
            "played": True,
            "under a lease": before.leases,
            "with deferred changes": is_deferred,
            "of which others saw a prefix": played.seen.tree not in played.states()[-2:],
            "with a reported loss": played.has_reported_loss,
        }
        for fact in filter(facts.get, facts):
            self._count(fact)

    def _count(self, fact: str) -> None:
        self.outcomes[f"{self.mount.name} round {fact}"] += 1

    def _change(self, played: Round, gap_s: float) -> None:
        try:
            times_s = self.mount.call(subtree_calls.change, self._top, played.changes, gap_s)
        except CallFailed as error:
            times_s = getattr(error.__cause__, "times_s", [])
        offset_s = self._world.now() - time.monotonic()
        played.times_s = [(start_s + offset_s, end_s + offset_s) for start_s, end_s in times_s]

    def _call(self, function: Callable[..., Any], *arguments: object) -> Any:
        """Waits for a mount that is being started again."""
        end_s = self._world.now() + _RESTART_DEADLINE_S
        while self._world.now() < end_s:
            try:
                return self.mount.call(function, self._top, *arguments)
            except CallFailed:
                if self.mount.is_up:
                    raise
            self._world.hold(0.1)
        raise NotSent

    def _view(self, wait_s: float) -> list[View]:
        trees = self._call(subtree_calls.view, (*_FILES, _FOREIGN_FILE), wait_s)
        return list(map(View, ("the mount, by name,", "the mount, by listing,"), trees))

    def _timed(self, played: Round, call: Callable[..., Any], *arguments: object) -> Any:
        start_s = self._world.now()
        result = call(*arguments)
        played.delay_s = max(played.delay_s, self._world.now() - start_s)
        return result

    def _look(self, random: Random, played: Round) -> View:
        volume, name = self._volume, f"{self.mount.volume}-{next(self._numbers)}"
        kind = random.choice(("volume", "volume", "snapshot", "clone"))
        if kind == "volume":
            return View("the volume", self._timed(played, self._read, volume))
        tree = self._read(self._timed(played, getattr(volume, kind), name))
        if kind == "snapshot":
            volume.delete_snapshot(name)
        else:
            self._cluster.delete_volume(name, force=True)
        return View(f"a {kind}", tree)

    def _read(self, volume: holdfast.Volume) -> Tree:
        """Reads again if a mount has committed late meanwhile."""
        for _ in range(10):
            entries = list(volume.list(self._prefix, recursive=True))
            try:
                tree = {
                    path: None
                    if it.path.endswith("/")
                    else File(stat.S_IMODE(it.mode), bytes(volume.get(it.path)))
                    for it in entries
                    if (path := it.path.removeprefix(self._prefix).removesuffix("/"))
                }
            except holdfast.NotFound:
                continue
            if entries == list(volume.list(self._prefix, recursive=True)):
                return tree
        raise AssertionError(f"{self._prefix} keeps changing, although nobody writes to it")

    def _interfere(self, random: Random, played: Round) -> Change:
        """Spares hard links, so that only a change of the same path conflicts with this one."""
        states = played.states()
        paths = [it for it in _TOP_FILES if not any(_is_linked(tree, it) for tree in states)]
        path = random.choice([*paths, _FOREIGN_FILE])
        if path in played.seen.tree and random.random() < 0.3:
            with suppress(holdfast.NotFound):  # A late change may have removed it since.
                self._timed(played, self._volume.delete, self._prefix + path)
            return Change("remove", path)
        data = random.randbytes(random.choice(_SIZES))
        self._timed(played, self._volume.put, self._prefix + path, data)
        return Change("put", path, data=data)


def _is_linked(tree: Tree, path: str) -> bool:
    """Only files with content are linked, and all content is unique."""
    file = tree.get(path)
    return bool(file and file.content) and list(tree.values()).count(file) > 1


def _random_changes(random: Random, tree: Tree) -> list[Change]:
    changes: list[Change] = []
    for _ in range(random.choice((5, 20, 60))):
        if (change := _random_change(random, tree)) is not None:
            changes.append(change)
            tree = change.applied_to(tree)
    return changes


def _random_change(random: Random, tree: Tree) -> Change | None:
    """Returns None if the draw does not fit the tree."""
    draw = random.random()
    if draw < 0.02:
        return Change("fsync", random.choice([".", *tree]))
    if draw < 0.15:
        path, target = random.sample(_DIRECTORIES, 2)
        if path not in tree:
            return Change("mkdir", path)
        if target not in tree:
            return Change("rename", path, target)
        return None if any(it.startswith(f"{path}/") for it in tree) else Change("remove", path)
    path, target = random.sample([it for it in _FILES if "/" not in it or it[:2] in tree], 2)
    file, kind = tree.get(path), random.choice(_KINDS)
    if file is None:
        return Change("create", path)
    if kind in ("create", "append", "chmod") and _is_linked(tree, path):
        return Change("remove", path)
    if kind == "link" and (target in tree or not file.content):
        return None
    if kind == "rename" and file.content and tree.get(target) == file:
        return None
    if kind == "append":
        return Change(kind, path, data=random.randbytes(random.choice(_SIZES)))
    if kind == "chmod":
        return Change(kind, path, mode=random.choice((0o600, 0o640, 0o755)))
    return Change(kind, path, target if kind in ("rename", "link") else "")
