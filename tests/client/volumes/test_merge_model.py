"""Random changes to a family of volumes, with diffs and merges checked against plain dicts."""

import itertools
import random
from contextlib import suppress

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
ACTIONS = ["put", "append", "delete"] * 2 + ["chmod", "mkdir", "symlink", "link", "rename"]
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
                volume.symlink("nowhere", path)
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
            self.bases[clone.name] = tree_of(source)

    @rule(which=picks)
    def snapshot(self, which):
        self.snapshots.append(self.pick(which).snapshot(f"s{next(self.numbers)}"))

    @rule(which=picks, rolls_back=st.booleans())
    def drop_snapshot(self, which, rolls_back):
        if self.snapshots:
            name, _, snapshot = self.snapshots.pop(which % len(self.snapshots)).name.partition("@")
            if rolls_back:
                self.cluster.volume(name).rollback(snapshot)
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

    @rule(which=picks, seed=edits, selected=st.none(), prefer=st.none())
    def merge_all(self, **arguments):
        self.merge(**arguments)

    @rule(
        which=picks,
        seed=edits,
        selected=selections,
        prefer=st.sampled_from([None, None, "clone", "origin"]),
    )
    def merge(self, which, seed, selected, prefer):
        clone = self.volumes[1:][which % len(self.volumes[1:])]
        origin, base = self.origins[clone.name], self.bases[clone.name]
        for volume in (clone, origin):
            self.change(volume, seed)
        own, before = tree_of(clone), tree_of(origin)
        changed = {it for it in changed_paths(base, own) if model.is_selected(it, selected)}
        assert {it.path for it in clone.diff(paths=selected, renames=False)} == changed
        has_renames = any(it.kind == "renamed" for it in clone.diff(paths=selected))
        expected = model.merged(base, own, before, changed)
        known = {it.rstrip("/") for path in (*base, *own) for it in (path, *model.above(path))}
        if selected and not known.issuperset(selected):
            with pytest.raises(holdfast.NotFound):
                clone.merge(paths=selected)
            return
        if selected and self.splits_a_rename(clone, selected):
            return
        report = None
        with suppress(holdfast.MergeConflict):
            report = clone.merge(paths=selected, prefer=prefer)
        if report is None:
            assert before != base and prefer is None
            assert has_renames or expected is None
            assert tree_of(origin) == before
            return
        after = tree_of(origin)
        assert tree_of(clone) == own and not list(clone.diff(paths=selected))
        self.bases[clone.name] = model.with_paths_of(base, own, changed)
        if not has_renames:
            assert bool(report.conflicts) == (expected is None)
        if expected is not None and (before == base or not has_renames):
            assert after == expected
        if prefer != "clone":  # Nothing that the origin has written is lost.
            written = {*before.values()} - {*base.values()} - {*own.values()}
            assert {it for it in written if it.kind == "file"} <= {*after.values()}
        if prefer != "origin":  # Nor is anything that the clone has written.
            old = {*base.values()}
            assert all(
                after.get(it) == own[it] for it in changed & own.keys() if own[it] not in old
            )

    def splits_a_rename(self, clone, selected):
        """Such a merge is refused. The renames of a whole diff must explain the refusal."""
        try:
            clone.merge(paths=selected, prefer="origin", dry_run=True)
        except holdfast.FailedPrecondition:
            sources = [it.before.path for it in clone.diff() if it.kind == "renamed"]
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
