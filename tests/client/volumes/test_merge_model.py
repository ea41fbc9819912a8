"""Random changes to a family of volumes, with diffs and merges checked against plain dicts."""

import itertools
import random
from contextlib import suppress
from functools import partial

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test

import holdfast
from holdfast_metanode.state import tables
from tests.client.volumes import merge_model as model
from tests.client.volumes.merge_model import changed_paths, tree_of
from tests.support.rounds import rounds
from tests.support.volumes.in_process import InProcess

LONG = "L" * 449
PATHS = ["a", "b", "c", "a-b", "a/a", "a/b", "a/b/c", "b/a", "b/a/c", "c/é", LONG, f"{LONG}/x"]
ACTIONS = ["put", "append", "delete"] * 2 + ["chmod", "mkdir", "symlink", "link", *["rename"] * 4]
picks = st.integers(0, 1 << 16)
paths = st.sampled_from(PATHS)
edits = st.integers(0, 1 << 32)
selections = st.one_of(st.none(), st.none(), st.lists(paths, min_size=1, max_size=2))


class Family(RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        self.cluster = InProcess()
        self.numbers = itertools.count()
        self.volumes = [self.cluster.volume("origin", create=True)]
        self.snapshots = []
        self.origins, self.bases = {}, {}
        """For each clone, its origin, and each base with the merges and pulls that led to it."""
        self.pulls = set()
        self.applied = {"origin": frozenset()}
        """For each volume and snapshot, the merges and pulls that no rollback has undone."""

    @initialize(first=edits, is_versioned=st.booleans())
    def begin(self, first, is_versioned):
        if is_versioned:
            self.volumes[0].objects.configure(versioning="enabled")
        self.volumes[0].mkdir("b/a")
        self.volumes[0].batch.put({path: self.content() for path in ("a/a", "a/b/c", "b/a/c", "c")})
        self.volumes[0].link("a/a", "a-b")
        self.edit(0, first)
        self.clone(0)

    def content(self):
        number = next(self.numbers)
        return b"%d " % number * (1, 700)[number % 2]

    def pick(self, number, *more):
        found = [*self.volumes, *more]
        return found[number % len(found)]

    @rule(which=picks, seed=edits)
    def edit(self, which, seed):
        self.change(self.pick(which), seed)

    def change(self, volume, seed):
        """Draws from a seed, because hypothesis's own draws mostly repeat the simplest edit."""
        chance = random.Random(seed * 1000 + next(self.numbers))
        for _ in range(chance.randint(0, 4)):
            action, number, path = (
                chance.choice(ACTIONS),
                chance.getrandbits(16),
                chance.choice(PATHS),
            )
            listed = {entry.path for entry in volume.list(recursive=True)}
            names = sorted({*listed, *(it for each in listed for it in model.above(each))})
            known = names[number % len(names)] if names else path
            with suppress(
                holdfast.AlreadyExists,
                holdfast.NotFound,
                holdfast.InvalidArgument,
                holdfast.FailedPrecondition,
            ):
                self.apply(volume, action, known, path, known in listed)

    def apply(self, volume, action, known, path, is_listed):
        match action:
            case "put":
                volume.put(path, self.content())
            case "append":
                volume.append(known, self.content())
            case "chmod" if is_listed:
                volume.set_attributes(known, mode=0o700 + next(self.numbers) % 8)
            case "mkdir":
                volume.mkdir(path)
            case "symlink":
                volume.symlink(f"nowhere-{next(self.numbers)}", path)
            case "link":
                volume.link(known, path)
            case "rename":
                volume.rename(known, path)
            case "delete":
                volume.delete(known, recursive=True)

    @rule(which=picks)
    def clone(self, which):
        if len(self.volumes) < 4:
            source = self.pick(which, *self.snapshots)
            self.volumes.append(clone := source.clone(f"clone-{next(self.numbers)}"))
            self.origins[clone.name] = self.cluster.volume(source.name.partition("@")[0])
            self.bases[clone.name] = [(frozenset(), tree_of(source))]
            self.applied[clone.name] = frozenset()

    @rule(which=picks)
    def snapshot(self, which):
        self.snapshots.append(snapshot := self.pick(which).snapshot(f"s{next(self.numbers)}"))
        self.applied[snapshot.name] = self.applied[self.pick(which).name]

    @rule(which=picks, rolls_back=st.booleans())
    def drop_snapshot(self, which, rolls_back):
        if self.snapshots:
            name, _, snapshot = self.snapshots.pop(which % len(self.snapshots)).name.partition("@")
            if rolls_back:
                self.cluster.volume(name).rollback(snapshot)
                self.applied[name] = self.applied[f"{name}@{snapshot}"]
            self.cluster.volume(name).delete_snapshot(snapshot)

    @rule(steps=st.sampled_from([1, 3, 100]))
    def collect(self, steps):
        all(self.cluster.collect() for _ in range(steps))

    @rule(first=picks, second=picks, selected=selections, limit=st.integers(1, 3))
    def diff(self, first, second, selected, limit):
        earlier, later = (self.pick(it, *self.snapshots) for it in (first, second))
        trees = [
            {path: item for path, item in tree_of(it).items() if model.is_selected(path, selected)}
            for it in (earlier, later)
        ]
        page = earlier.diff_page(later, paths=selected, limit=limit)
        found = page.differences
        while page.next_token:
            page = earlier.diff_page(later, paths=selected, limit=limit, token=page.next_token)
            found += page.differences
        assert found == list(earlier.diff(later, paths=selected))
        assert model.replayed(trees[0], found) == model.without_content(trees[1])
        plain = earlier.diff(later, paths=selected, renames=False)
        assert [it.path for it in plain] == sorted(changed_paths(*trees), key=str.encode)

    @rule(which=picks, seed=edits, selected=st.none(), prefer=st.none(), is_pull=st.just(False))
    def merge_all(self, **arguments):
        self.merge(**arguments)

    @rule(
        which=picks,
        seed=edits,
        selected=selections,
        prefer=st.sampled_from([None, "clone", "origin"]),
        is_pull=st.booleans(),
    )
    def merge(self, which, seed, selected, prefer, is_pull):
        clone = self.volumes[1:][which % len(self.volumes[1:])]
        origin = self.origins[clone.name]
        source, target = (origin, clone) if is_pull else (clone, origin)
        applied = self.applied[clone.name] | self.applied[origin.name]
        needs, base = next(it for it in reversed(self.bases[clone.name]) if it[0] <= applied)
        for volume in (clone, origin):
            self.change(volume, seed)
        # Each merge changes its target, so that a snapshot is clearly before or after it.
        source.put(name := f"merge-{next(self.numbers)}", self.content())
        selected = selected and [*selected, name]
        run = partial(clone.pull if is_pull else clone.merge, paths=selected)
        diff = partial(clone.diff, paths=selected, incoming=is_pull)
        if not is_pull:
            run = partial(run, reviewed=diff().state)
        elif not self.applied[clone.name] & self.pulls <= needs and self.is_refused(run):
            return
        own, before = tree_of(source), tree_of(target)
        changed = {it for it in changed_paths(base, own) if model.is_selected(it, selected)}
        assert {it.path for it in diff(renames=False)} == changed
        if selected and self.refuses_paths(partial(run, prefer=prefer), diff, selected, base, own):
            return
        has_moves = any(
            it.kind == "renamed" for side in (False, True) for it in clone.diff(incoming=side)
        )
        has_moves = has_moves or model.has_moves(base, own) or model.has_moves(base, before)
        expected = model.merged(base, own, before, changed)
        renames = [(it.path, it.before.path) for it in diff() if it.kind == "renamed"]
        try:
            report = run(prefer=prefer)
        except holdfast.MergeConflict:
            assert before != base and prefer is None
            assert has_moves or expected is None
            assert tree_of(target) == before
            return
        after, taken = tree_of(target), model.with_paths_of(base, own, changed)
        assert tree_of(source) == own and not list(diff())
        self.applied[target.name] |= {name}
        self.pulls |= {name} if is_pull else set()
        self.bases[clone.name].append((needs | {name}, taken))
        if not has_moves:
            assert bool(report.conflicts) == (expected is None)
        if expected is not None and (before == base or not has_moves):
            assert after == expected and not report.conflicts
        model.check_nothing_is_lost_silently(base, taken, before, after, report, renames)
        winner = {"clone": clone, "origin": origin, None: None}[prefer]
        self.check_winner(*map(model.places, (base, taken, before, after)), winner, source)

    def is_refused(self, pull):
        """A clone cannot pull while a rollback has made an earlier pull a part of its work."""
        try:
            pull(paths=None, prefer="clone", dry_run=True)
        except holdfast.FailedPrecondition as error:
            return "merge it as reviewed" in str(error)
        return False

    def check_winner(self, base, source, target, result, winner, source_volume):
        """The preferred side loses nothing that it has written. Nor does a target lose a file that
        the source has only moved."""
        if winner is not source_volume:
            assert target.keys() - base.keys() <= result.keys()
            single = {it for it in base if len(base[it]) == 1}
            assert target.keys() & source.keys() & single <= result.keys()
        if winner in (None, source_volume):
            assert source.keys() - base.keys() <= result.keys()

    def refuses_paths(self, run, diff, selected, base, own):
        """Paths must exist, and must not split a rename. A whole diff must explain the refusal."""
        known = {it.rstrip("/") for path in {*base, *own} for it in (path, *model.above(path))}
        if not known.issuperset(selected):
            with pytest.raises(holdfast.NotFound):
                run()
            return True
        try:
            with suppress(holdfast.MergeConflict):
                run(dry_run=True)
        except holdfast.FailedPrecondition:
            renames = [it for it in diff(paths=None) if it.kind == "renamed"]
            sources = [path for it in renames for path in (it.before.path, it.path)]
            sources += [it for it in base if base[it] != own.get(it) and base[it] in own.values()]
            assert any(
                model.is_selected(source, selected) or any(it.startswith(source) for it in selected)
                for source in sources
            )
            return True
        return False

    def teardown(self):
        self.cluster.collect_all()
        self.cluster.check_references()
        for volume in self.volumes:
            assert volume.check().problems == []
            self.cluster.delete_volume(volume.name, force=True)
        self.cluster.collect_all()
        assert not self.cluster.chunks and not self.cluster.rows(tables.LAYERS)
        self.cluster.check_references()


@pytest.mark.usefixtures("dict_transfers", "tiny_steps")
def test_diffs_and_merges_agree_with_plain_dicts():
    examples = settings(max_examples=rounds(6, 120), stateful_step_count=25)
    run_state_machine_as_test(Family, settings=examples)
