"""Clones that nobody deletes neither stop their origin, nor slow it down."""

import pytest

import holdfast
from holdfast_metanode.state.namespace import catalog, layers
from holdfast_metanode.state.namespace.rows import Rows


def run_task(cluster, origin, number, *, undoes=False):
    clone = origin.clone(f"{origin.name}-{number}")
    if undoes:
        clone.snapshot("start")
        clone.rollback("start")
        for step in range(3):
            clone.put(f"results/{number}", b"%d" % step)
            clone.snapshot(f"step-{step}")
    clone.put(f"results/{number}", b"done")
    clone.merge()
    cluster.collect_all()
    return clone


def places_of_a_lookup(cluster, volume):
    with cluster.rig.store.read() as reader:
        record = catalog.get_volume(reader, cluster.principal.tenant_number, volume.name)
        return Rows(reader, layers.stack_of(reader, record.layer)).depth


def test_only_further_clones_are_refused(in_process, monkeypatch):
    monkeypatch.setattr(layers, "CLONE_LAYERS_MAX", 10)
    origin = in_process.volume("project", create=True)
    waiting = origin.clone("waiting")
    for number in range(9):
        run_task(in_process, origin, number)
    with pytest.raises(holdfast.QuotaExceeded, match=r"volume list.*volume delete.*--expires-in"):
        origin.clone("one-more")
    waiting.put("late", b"work")
    waiting.merge()
    assert origin.snapshot("export").get("late") == b"work"
    for number in range(5):
        in_process.delete_volume(f"project-{number}", force=True)
    in_process.collect_all()
    run_task(in_process, origin, 20)


@pytest.mark.parametrize(("ancestors", "undoes"), [(0, False), (0, True), (5, False)])
def test_lookups_do_not_grow_with_the_tasks(in_process, ancestors, undoes):
    origin = in_process.volume("project", create=True)
    for number in range(ancestors):
        for step in range(4):
            origin.put(f"{number}", b"%d" % step)
            origin.snapshot(f"step-{step}")
        origin = origin.clone(f"fork-{number}")
        in_process.collect_all()
    tasks = 20 if undoes else 70
    clones = [run_task(in_process, origin, number, undoes=undoes) for number in range(tasks)]
    assert places_of_a_lookup(in_process, origin) <= (8 if ancestors else 4)
    for number in (0, tasks // 2, tasks - 1):
        assert len(list(clones[number].list("results/"))) == number + 1
    in_process.check_references()
