"""Random calls on volumes, snapshots and clones against a model, beside garbage collection."""

import itertools
import random
from contextlib import suppress

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, precondition, rule, run_state_machine_as_test

import holdfast
from holdfast_metanode.commands.files import delete
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace import listing
from tests.client.volumes.model import Model
from tests.support.patience import PATIENT
from tests.support.rounds import rounds
from tests.support.volumes.in_process import InProcess

LONG = "L" * 448
"""Just as long as one part of a name in the store."""
PATHS = [
    *("a", "b", "a-b", "a/a", "a/b", "a/b/c", "a/b/é", "b/a", "b/a/c", "a//c"),
    *(LONG, LONG + "x", LONG + "/x", LONG + "y/b"),
]
_numbers = itertools.count()
picks = st.integers(0, 1 << 16)
paths = st.sampled_from(PATHS)
sizes = st.sampled_from([0, 3, 700, 1024, 1025, 5000, 70_000, (1 << 20) + 9])
contents = st.builds(
    lambda size, seed: (random.Random(seed).randbytes(251) * 4200)[:size], sizes, picks
)


class Volumes(RuleBasedStateMachine):
    def __init__(self, cluster):
        super().__init__()
        self.cluster = cluster
        self.is_in_process = isinstance(cluster, InProcess)
        self.models = {}
        self.add(cluster.volume(f"model-{next(_numbers)}", create=True), Model())

    def add(self, volume, model):
        self.models[volume.name] = [volume, model.frozen()]

    def pick(self, number, snapshots=False):
        found = [pair for pair in self.models.values() if snapshots or not pair[0].is_snapshot]
        return found[number % len(found)]

    def both(self, expected, call, *arguments, **options):
        if expected is None:
            call(*arguments, **options)
        else:
            with pytest.raises(expected):
                call(*arguments, **options)

    def known(self, model, number):
        """Mostly a path that exists."""
        names = sorted({*model.files, *(path[:-1] for path in model.directories())})
        names = [name for name in names if not name.endswith("/") and len(name) < 1000] + PATHS[:2]
        return names[number % len(names)]

    @rule(which=picks, path=paths, data=contents, if_absent=st.booleans())
    def put(self, which, path, data, if_absent):
        volume, model = self.pick(which)
        self.both(model.put(path, data, if_absent), volume.put, path, data, if_absent=if_absent)

    @rule(which=picks, many=st.lists(paths, max_size=6), data=contents)
    def put_many(self, which, many, data):
        volume, model = self.pick(which)
        volume.batch.put([(path, data[:6000]) for path in many])
        for path in many:
            model.put(path, data[:6000])

    @rule(which=picks, path=paths, parts=st.lists(contents, max_size=2), complete=st.booleans())
    def multipart(self, which, path, parts, complete):
        volume, model = self.pick(which)
        upload = volume.create_upload(path)
        for number, data in reversed(list(enumerate(parts, 1))):
            upload.put_part(number, data)
        if complete:
            upload.complete()
            model.put(path, b"".join(parts))
        else:
            upload.abort()

    @rule(which=picks, file=picks, offset=sizes, data=contents)
    def write(self, which, file, offset, data):
        volume, model = self.pick(which)
        path = self.known(model, file)

        def written(old):
            return (
                old[:offset].ljust(offset, b"\0") + data + old[offset + len(data) :]
                if data
                else old
            )

        self.both(model.change(path, written), volume.write, path, offset, data)

    @rule(which=picks, file=picks, data=contents)
    def append(self, which, file, data):
        volume, model = self.pick(which)
        path = self.known(model, file)
        self.both(model.change(path, lambda old: old + data), volume.append, path, data)

    @rule(which=picks, file=picks, size=sizes)
    def truncate(self, which, file, size):
        volume, model = self.pick(which)
        path = self.known(model, file)
        expected = model.change(path, lambda old: old[:size].ljust(size, b"\0"))
        self.both(expected, volume.truncate, path, size)

    @rule(which=picks, path=paths)
    def mkdir(self, which, path):
        volume, model = self.pick(which)
        self.both(model.mkdir(path), volume.mkdir, path, exist_ok=True)

    @rule(which=picks, file=picks, path=paths, call=st.sampled_from(["rename", "link"]))
    def rename_or_link(self, which, file, path, call):
        volume, model = self.pick(which)
        source = self.known(model, file)
        self.both(getattr(model, call)(source, path), getattr(volume, call), source, path)

    @rule(which=picks, other=picks, file=picks, path=paths)
    def copy(self, which, other, file, path):
        (volume, model), (origin, its_model) = self.pick(which), self.pick(other, snapshots=True)
        source = self.known(its_model, file)
        expected = model.copy(its_model, source, path)
        self.both(expected, volume.copy, source, path, source_volume=origin)

    @rule(which=picks, file=picks, recursive=st.booleans())
    def delete(self, which, file, recursive):
        volume, model = self.pick(which)
        path = self.known(model, file)
        self.both(model.delete(path, recursive), volume.delete, path, recursive=recursive)

    @precondition(lambda self: len(self.models) < 6)
    @rule(which=picks, is_clone=st.booleans())
    def snapshot_or_clone(self, which, is_clone):
        volume, model = self.pick(which, snapshots=is_clone)
        self.add((volume.clone if is_clone else volume.snapshot)(f"model-{next(_numbers)}"), model)

    @rule(which=picks)
    def rollback(self, which):
        snapshot, model = self.pick(which, snapshots=True)
        if snapshot.is_snapshot:
            name, _, snapshot_name = snapshot.name.partition("@")
            self.models[name][0].rollback(snapshot_name)
            self.models[name][1] = model.frozen()

    @rule(which=picks)
    def delete_volume(self, which):
        name = self.pick(which, snapshots=True)[0].name
        kept = {
            key: pair for key, pair in self.models.items() if name not in (key, key.split("@")[0])
        }
        if kept:
            self.cluster.delete_volume(name, force=True)
            self.models = kept

    @rule(steps=st.integers(1, 4))
    def collect_garbage(self, steps):
        for _ in range(steps if self.is_in_process else 0):
            self.cluster.collect()
        if self.is_in_process:
            self.cluster.check_references()
            for pair in self.models.values():
                self.compare(*pair)

    @rule(which=picks, path=paths, cut=st.integers(0, 460), after=paths, recursive=st.booleans())
    def list(self, which, path, cut, after, recursive):
        volume, model = self.pick(which, snapshots=True)
        expected = model.listing(path[:cut], recursive)
        assert [entry.path for entry in volume.list(path[:cut], recursive=recursive)] == expected
        found = volume.list(path[:cut], recursive=recursive, start_after=after)
        assert [e.path for e in found] == [p for p in expected if p.encode() > after.encode()]

    def compare(self, volume, model):
        assert [entry.path for entry in volume.list(recursive=True)] == model.listing("", True)
        # Renames can make a path longer than one that may be asked for.
        files = {path: file for path, file in model.files.items() if len(path.encode()) <= 1024}
        same = [
            data == files[path].data
            for path, data in zip(files, volume.batch.get(files), strict=True)
        ]
        assert all(same)

    def teardown(self):
        if self.is_in_process:
            self.cluster.collect_all()
        for volume, model in self.models.values():
            self.compare(volume, model)
        volumes = [pair for pair in self.models.values() if not pair[0].is_snapshot]
        for volume, model in volumes:
            assert (volume.info().used_bytes, volume.info().files) == model.usage()
        if self.is_in_process:
            self.check_that_everything_comes_back([volume for volume, _ in volumes])
        for volume, _ in volumes:
            self.cluster.delete_volume(volume.name, force=True)
        if self.is_in_process:
            self.cluster.collect_all()
            for table in (tables.LAYERS, tables.LAYER_CHILDREN, tables.LAYER_ROWS, tables.POOLS):
                assert self.cluster.rows(table) == {}
            self.cluster.check_references()

    def check_that_everything_comes_back(self, volumes):
        for name in [name for name in self.models if "@" in name]:
            self.cluster.delete_volume(name)
        for volume in volumes:
            volume.batch.delete([entry.path for entry in volume.list()], recursive=True)
        self.cluster.collect_all()  # A base, like a snapshot, keeps a tree that is not swept yet.
        for volume in volumes:
            if volume.info().origin:  # While its origin exists, its base keeps data until a merge.
                with suppress(holdfast.NotFound):
                    volume.merge(prefer="origin")
        self.cluster.collect_all()
        assert self.cluster.chunks == self.cluster.rows(tables.SLICES) == {}


def test_in_process_with_garbage_collection_in_tiny_steps(dict_transfers, tiny_steps, monkeypatch):
    monkeypatch.setattr(delete, "_SWEPT_AT_ONCE", 2)
    monkeypatch.setattr(listing, "_VISITED_MAX", 3)
    run_state_machine_as_test(
        lambda: Volumes(InProcess()),
        settings=settings(max_examples=rounds(40, 1000), stateful_step_count=60),
    )


def test_on_real_daemons(collecting_cluster):
    key = collecting_cluster.admin.create_tenant("model").api_key
    address = collecting_cluster.address
    with holdfast.connect(address, tenant="model", key=key, timeouts=PATIENT) as cluster:
        run_state_machine_as_test(
            lambda: Volumes(cluster),
            settings=settings(max_examples=rounds(6, 100), stateful_step_count=50),
        )
