"""What lifecycle rules expire, and when."""

from collections.abc import Generator

import pytest

import holdfast
from holdfast import LifecycleRule
from holdfast.local_cluster.waiting import wait_for
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace.lifecycle import LifecycleScan
from tests.support.patience import PATIENT

DAY_MS = 86_400_000


def versions(objects):
    return [(it.key, it.version, it.is_latest) for it in objects.list_page(versions=True).objects]


def expired(cluster, days):
    """Lets time pass, and returns the operations that lifecycle rules then ask for."""
    cluster.rig.now_ms += days * DAY_MS
    with cluster.rig.store.read() as reader:
        return LifecycleScan(0).step(reader, cluster.rig.now_ms)[1]


def test_lifecycle_rules_delete_only_what_they_select(in_process):
    volume = in_process.volume("bucket", create=True)
    objects, day = volume.objects, {"expire_after_ms": DAY_MS}
    rules = [
        LifecycleRule(prefix="logs/", abort_uploads_after_ms=DAY_MS, **day),
        LifecycleRule(tags={"t": "1"}, larger_than=0, **day),
        LifecycleRule(disabled=True, **day),
    ]
    objects.configure(lifecycle=rules, properties={"cors": "text"})
    assert objects.settings() == holdfast.ObjectSettings("off", {"cors": "text"}, rules)
    objects.put("logs/old", b"", mtime_ns=0)
    for key, data, tag in [
        ("logs/again", b"", "0"),
        ("x", b"x", "1"),
        ("empty", b"", "1"),
        ("y", b"y", "2"),
    ]:
        objects.put(key, data, etag="same", tags={"t": tag})
    uploads = [objects.uploads.create(key) for key in ("logs/upload", "upload")]
    assert expired(in_process, 0) == []

    due = expired(in_process, 2)
    objects.put("logs/again", b"", etag="same")
    in_process.apply_batch(due)
    assert [entry.path for entry in volume.list(recursive=True)] == ["empty", "logs/again", "y"]
    assert list(objects.uploads.scan()) == uploads[1:]
    in_process.delete_volume("bucket", force=True)
    assert in_process.rows(tables.LIFECYCLE_VOLUMES) == {}


def test_lifecycle_rules_remove_noncurrent_versions_and_lone_markers(in_process):
    objects = in_process.volume("bucket", create=True).objects
    rules = [
        LifecycleRule(prefix="kept", noncurrent_after_ms=DAY_MS, noncurrent_kept=1),
        LifecycleRule(prefix="gone", noncurrent_after_ms=DAY_MS, expire_delete_markers=True),
    ]
    objects.configure(versioning="enabled", lifecycle=rules)
    kept = [objects.put("kept", b"x").version for _ in range(4)]
    restored = objects.put("gone/restored", b"x").version
    objects.put("gone/deleted", b"x")
    marker = objects.delete("gone/restored")
    objects.delete("gone/deleted")

    due = expired(in_process, 2)
    objects.delete("gone/restored", marker.version)
    in_process.apply_batch(due)
    in_process.apply_batch(expired(in_process, 0))
    assert versions(objects) == [
        *(("gone/restored", restored, True), ("kept", kept[3], True), ("kept", kept[2], False))
    ]


def test_the_leader_carries_out_lifecycle_rules(collecting_cluster, volume_name):
    with collecting_cluster.connect(timeouts=PATIENT) as cluster:
        volume = cluster.volume(volume_name(), create=True)
        volume.batch.put({"old/a": b"a", "new/b": b"b"})
        volume.objects.configure(lifecycle=[LifecycleRule(prefix="old/", expire_at_ms=1)])
        wait_for("the expiry", lambda: not volume.exists("old/a"), 60)
        assert volume.exists("new/b")
        cluster.delete_volume(volume.name, force=True)


def _undelete(volume):
    volume.rename("old", "trash")
    yield
    volume.delete("trash", recursive=True)
    yield
    volume.undelete("trash")


def _roll_back(volume):
    volume.rename("old", "trash")
    volume.snapshot("before")
    yield
    volume.rollback("before")


def _return_of_a_version(volume):
    volume.rename("old", "trash")
    newer = volume.objects.put("trash/deep/file", b"newer")
    yield
    volume.objects.delete("trash/deep/file", newer.version)


def _new_target_of_a_link(volume):
    volume.symlink("../../old/deep/file", "trash/deep/file")
    yield
    volume.put("old/deep/file", b"new")


ARRIVALS = {
    "rename": lambda volume: volume.rename("old/deep/file", "trash/deep/file"),
    "rename of a parent": lambda volume: volume.rename("old", "trash"),
    "hard link": lambda volume: volume.link("old/deep/file", "trash/deep/file"),
    "undelete": _undelete,
    "rollback": _roll_back,
    "return of a version": _return_of_a_version,
    "new target of a link": _new_target_of_a_link,
}
"""Each `yield` lets more time pass than the rule allows."""


@pytest.mark.parametrize("arrival", ARRIVALS)
def test_an_object_expires_when_its_last_modified_is_old_however_it_has_arrived(
    in_process, arrival
):
    volume = in_process.volume("bucket", create=True)
    rule = LifecycleRule(prefix="trash/", expire_after_ms=30 * DAY_MS)
    volume.objects.configure(versioning="enabled", lifecycle=[rule])
    volume.put("old/deep/file", b"old")
    in_process.rig.now_ms += 40 * DAY_MS
    steps = ARRIVALS[arrival](volume)
    for _ in steps if isinstance(steps, Generator) else ():
        in_process.collect_all()
        in_process.rig.now_ms += 40 * DAY_MS
    shown = volume.objects.following_links.stat("trash/deep/file")
    assert shown.mtime_ns == in_process.rig.now_ms * 10**6
    assert expired(in_process, 29) == []
    in_process.apply_batch(expired(in_process, 1))
    with pytest.raises(holdfast.NotFound):
        volume.objects.stat("trash/deep/file")


def test_an_object_stays_if_it_arrives_again_while_its_delete_is_on_the_way(in_process):
    volume = in_process.volume("bucket", create=True)
    volume.objects.configure(lifecycle=[LifecycleRule(prefix="trash/", expire_after_ms=DAY_MS)])
    volume.put("trash/deep/file", b"kept")
    (due,) = expired(in_process, 2)
    volume.rename("trash/deep", "deep")
    volume.rename("deep", "trash/deep")
    in_process.apply_batch([due])
    assert volume.get("trash/deep/file") == b"kept"


def test_a_noncurrent_version_that_a_rollback_brings_back_gets_its_time_again(in_process):
    volume = in_process.volume("bucket", create=True)
    rules = [LifecycleRule(noncurrent_after_ms=2 * DAY_MS)]
    volume.objects.configure(versioning="enabled", lifecycle=rules)
    for content in (b"wanted", b"mistake"):
        volume.objects.put("key", content)
    volume.snapshot("before")
    in_process.apply_batch(expired(in_process, 3))
    volume.rollback("before")
    assert (len(expired(in_process, 1)), len(expired(in_process, 1))) == (0, 1)
