"""Volumes that rest on many layers: what a lookup reads, and that indexes never change content."""

import random
from collections import Counter
from contextlib import contextmanager, suppress
from types import SimpleNamespace

import pytest

import holdfast
from holdfast_metanode.state import tables
from holdfast_proto import command_pb2 as records
from tests.support.rounds import draw_seed, rounds
from tests.support.volumes.in_process import InProcess

FILES = {f"old/{number:03}": b"%d" % number for number in range(300)}


def store_reads(cluster, call):
    """Returns how often the reads of `call` search the store or step to another row."""
    counts, read = Counter(), cluster.rig.store.read

    @contextmanager
    def counting():
        def get(key):
            counts["rows"] += 1
            return reader.get(key)

        def scan(prefix, start=b""):
            counts["rows"] += 1
            for row in reader.scan(prefix, start):
                counts["rows"] += 1
                yield row

        with read() as reader:
            yield SimpleNamespace(get=get, scan=scan)

    with pytest.MonkeyPatch.context() as patch, suppress(holdfast.NotFound):
        patch.setattr(cluster.rig.store, "read", counting)
        call()
    return counts["rows"]


def costs(cluster, volume):
    return [
        store_reads(cluster, call)
        for call in (
            lambda: volume.stat("old/299"),
            lambda: volume.stat("old/001"),
            lambda: volume.stat("old/absent"),
            lambda: list(volume.list("old/", start_after="old/250")),
        )
    ]


def take_snapshots(volume, numbers):
    for number in numbers:
        volume.put(f"old/{number:03}", b"changed")
        volume.snapshot(f"day-{number}")


def test_reads_cost_no_more_with_200_snapshots_than_with_8(in_process):
    volume = in_process.volume("data", create=True)
    volume.batch.put(FILES)
    take_snapshots(volume, range(8))
    few = costs(in_process, volume)
    take_snapshots(volume, range(8, 200))
    assert costs(in_process, volume) == few
    assert costs(in_process, in_process.volume("data@day-100"))[0] <= few[0]


def test_rollbacks_and_clones_of_clones_do_not_pile_up_lookups(in_process):
    volume, found = in_process.volume("data", create=True), []
    volume.batch.put(FILES)
    for number in range(60):
        take_snapshots(volume, [number])
        volume.put("discarded", b"")
        volume.rollback(f"day-{number}")
        volume = volume.clone(f"clone-{number}") if number >= 20 else volume
        in_process.collect_all()
        found.append(costs(in_process, volume)[0])
    assert found[19] == found[9]
    assert found[59] <= max(found[:40])


def test_an_early_snapshot_does_not_step_over_all_later_names(in_process):
    volume = in_process.volume("data", create=True)
    take_snapshots(volume, range(5))
    volume.batch.put({f"old/{number:03}-later": b"" for number in range(500)})
    volume.snapshot("later")
    in_process.collect_all()
    early = in_process.volume("data@day-3")
    assert [entry.path for entry in early.list("old/")] == [f"old/00{n}" for n in range(4)]
    assert store_reads(in_process, lambda: list(early.list("old/"))) < 100


def test_snapshots_of_level_8_are_indexed_after_the_upgrade(dict_transfers):
    cluster = InProcess(level=8)
    volume = cluster.volume("data", create=True)
    volume.batch.put(FILES)
    take_snapshots(volume, range(40))
    cluster.collect_all()
    assert cluster.rows(tables.LAYER_INDEX) == cluster.rows(tables.INDEX_QUEUE) == {}
    before = costs(cluster, volume)[0]
    cluster.rig.apply(raise_level=records.RaiseLevel(level=9))
    cluster.collect_all()
    cluster.check_references()
    assert costs(cluster, volume)[0] < before / 4
    for day in (0, 17, 39):
        expected = [b"changed"] * (day + 1) + list(FILES.values())[day + 1 :]
        assert cluster.volume(f"data@day-{day}").batch.get(FILES) == expected


def test_a_full_store_gets_no_further_index_rows(in_process):
    volume = in_process.volume("data", create=True)
    take_snapshots(volume, range(4))
    volume.batch.put(FILES)
    volume.snapshot("large")
    before = in_process.rows(tables.LAYER_INDEX)
    assert in_process.rows(tables.INDEX_QUEUE)
    in_process.rig.apply(collect_garbage=records.CollectGarbage(is_store_full=True))
    assert (in_process.rows(tables.LAYER_INDEX), in_process.rows(tables.INDEX_QUEUE)) == (
        before,
        {},
    )
    assert volume.batch.get(FILES) == list(FILES.values())


@pytest.mark.parametrize("run", range(rounds(1, 60)))
def test_random_histories_keep_every_snapshots_content(in_process, tiny_steps, run):
    print(f"HOLDFAST_SEED={(seed := draw_seed())}")
    generator, paths = random.Random(seed + run), [f"{a}/{b}" for a in "abc" for b in "wxyz"]
    models = {"v": {}}
    in_process.volume("v", create=True)
    for step in range(rounds(180, 300)):
        name = generator.choice(list(models))
        live = name.partition("@")[0]
        volume, files, choice = in_process.volume(live), models[live], generator.random()
        path = generator.choice(paths)
        if path in files and generator.random() < 0.4:
            volume.delete(path)
            del files[path]
        else:
            files[path] = b"%d" % step * generator.choice([1, 1100])
            volume.put(path, files[path])
        if choice < 0.3 and len(models) < 16:
            models[volume.snapshot(f"s{step}").name] = dict(files)
        elif choice < 0.36 and len(models) < 16:
            models[in_process.volume(name).clone(f"c{step}").name] = dict(models[name])
        elif choice < 0.42 and name != live:
            volume.rollback(name.partition("@")[2])
            models[live] = dict(models[name])
        elif choice < 0.6 and name != "v":
            in_process.delete_volume(name, force=True)
            models = {key: it for key, it in models.items() if name not in (key, key.split("@")[0])}
        for _ in range(generator.choice([0, 1, 2, 8])):
            in_process.collect()
        if step % 5 == 0:
            in_process.check_references()
            for each, expected in models.items():
                opened = in_process.volume(each)
                assert [entry.path for entry in opened.list(recursive=True)] == sorted(expected)
                assert opened.batch.get(expected) == list(expected.values())
    for name in [name for name in models if "@" not in name]:
        in_process.delete_volume(name, force=True)
    in_process.collect_all()
    assert in_process.rows(tables.LAYER_INDEX) == in_process.chunks == {}
