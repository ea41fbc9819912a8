"""Merges of clones into their origins, on the state machine alone."""

import os

import pytest

import holdfast
from holdfast._meta import metadata_methods as methods
from holdfast_kvstore.objects.extents import layout_digest, unpack
from holdfast_kvstore.objects.slices import slice_id_of
from holdfast_metanode.commands.merges import merger
from holdfast_metanode.state import tables
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from tests.client.volumes.merge_model import tree_of

LARGE = bytes(range(250)) * 8


def contents(volume):
    return {path: item.content for path, item in tree_of(volume).items()}


def conflicts_of(clone, **options):
    with pytest.raises(holdfast.MergeConflict) as caught:
        clone.merge(**options)
    return caught.value.conflicts


@pytest.fixture
def origin(in_process):
    volume = in_process.volume("origin", create=True)
    volume.mkdir("dir", mode=0o700)
    volume.batch.put({"dir/a": b"a", "dir/b": b"b", "file": LARGE})
    return volume


@pytest.fixture
def clone(origin):
    return origin.clone("clone")


def test_merges_repeat_as_both_sides_go_on_and_copy_no_data(in_process, origin, clone):
    position = origin.info().position
    for number in range(3):
        clone.put("file", LARGE + bytes([number]))
        origin.put(f"own-{number}", b"")
        chunks = len(in_process.chunks)
        assert clone.merge().changes == 1
        assert origin.get("file")[-1] == number and len(in_process.chunks) == chunks
        in_process.collect_all()
    assert clone.merge().changes == 0 and not clone.exists("own-0")
    logged = [(it.kind, it.path) for it in origin.changes(position)]
    assert logged[:2] == [("put", "own-0"), ("put", "file")] and len(logged) == 6
    in_process.delete_volume("clone", force=True)
    in_process.collect_all()
    assert origin.check().ok


def test_the_changes_of_the_origin_move_with_a_rename(origin, clone):
    clone.rename("dir", "old")
    clone.rename("file", "dir/file")
    clone.put("old/a", b"clone")
    origin.batch.put({"dir/b": b"origin", "dir/c": b"c", "file": b"edited"})
    position = origin.info().position
    clone.merge()
    expected = {"old/a": b"clone", "old/b": b"origin", "old/c": b"c", "dir/file": b"edited"}
    assert contents(origin) == {"old/": b"", **expected}
    assert [it.kind for it in origin.changes(position)] == ["rename", "rename", "put"]


def test_names_that_were_swapped_are_merged_as_contents(origin, clone):
    for source, path in (("dir/a", "spare"), ("dir/b", "dir/a"), ("spare", "dir/b")):
        clone.rename(source, path)
    clone.merge()
    assert tree_of(origin) == tree_of(clone)


def replace_by_directory(volume):
    volume.delete("file")
    volume.put("file/inside", b"")


CONFLICTS = {
    "changed on both sides": (lambda it: it.put("file", b"1"), lambda it: it.append("file", b"2")),
    "added on both sides": (lambda it: it.put("new", b"1"), lambda it: it.put("new", b"2")),
    "deleted in the clone, and changed in the origin": (
        replace_by_directory,
        lambda it: it.set_attributes("file", mode=0o600),
    ),
    "changed in the clone, and gone from the origin": (
        lambda it: it.put("dir/a", b"1"),
        lambda it: it.delete("dir/a"),
    ),
    "deleted in the clone, and moved in the origin": (
        lambda it: it.delete("dir/a"),
        lambda it: it.rename("dir", "elsewhere"),
    ),
    "renamed in the clone, and gone from the origin": (
        lambda it: it.rename("dir", "here"),
        lambda it: it.rename("dir", "there"),
    ),
    "deleted in the clone, and added to in the origin": (
        lambda it: it.delete("dir", recursive=True),
        lambda it: it.put("dir/new", b""),
    ),
    "added to in the clone, and gone from the origin": (
        lambda it: it.put("dir/new", b""),
        lambda it: it.delete("dir", recursive=True),
    ),
    "a file on one side, and a directory on the other": (
        lambda it: it.put("new", b""),
        lambda it: it.put("new/inside", b""),
    ),
}


@pytest.mark.parametrize("prefer", ["clone", "origin"])
@pytest.mark.parametrize("reason", CONFLICTS)
def test_a_conflict_changes_nothing_until_a_side_is_preferred(origin, clone, reason, prefer):
    for edit, volume in zip(CONFLICTS[reason], (clone, origin), strict=True):
        edit(volume)
    clone.put("harmless", b"")
    before, info = tree_of(origin), origin.info()
    conflicts = conflicts_of(clone)
    assert reason in conflicts.values() and conflicts_of(clone, dry_run=True) == conflicts
    assert (tree_of(origin), origin.info()) == (before, info)
    assert clone.merge(prefer=prefer).conflicts
    winner = tree_of(clone) if prefer == "clone" else before
    assert all(tree_of(origin).get(path) == winner.get(path) for path in conflicts)
    assert origin.exists("harmless") and not list(clone.diff())


def test_the_same_change_on_both_sides_and_a_new_time_are_no_conflicts(origin, clone):
    for volume in (origin, clone):
        volume.objects.put("upload", LARGE, etag="md5")
        volume.rename("dir/a", "a")
        volume.delete("dir/b")
    clone.set_attributes("file", mtime_ns=1)
    origin.put("file", b"new")
    assert not clone.merge().conflicts
    assert origin.get("file") == b"new"


def test_some_paths_are_merged_and_the_others_stay_in_the_diff(origin, clone):
    clone.mkdir("out", mode=0o750)
    clone.batch.put({"out/x": b"1", "out/y": b"1", "outer": b"1"})
    clone.merge(paths=["out/x"])
    assert origin.stat("out").mode == 0o750 and not origin.exists("out/y")
    origin.delete("out/x")
    clone.merge(paths=["out"])
    assert [it.path for it in clone.diff()] == ["outer"]
    assert not origin.exists("out/x"), "what was merged once does not come back"


def test_a_rename_does_not_move_what_has_only_taken_the_name(origin, clone):
    for name, new in (("file", "file"), ("dir", "dir/new")):
        origin.rename(name, f"{name}.1")
        origin.put(new, b"new")
        clone.rename(name, f"archived-{name}")
    assert conflicts_of(clone).keys() == {"archived-dir/", "archived-file"}


def test_a_file_that_both_have_uploaded_can_be_changed_later(origin, clone):
    for volume in (origin, clone):
        volume.objects.put("upload", LARGE, etag="md5")
    clone.merge()
    clone.put("upload", b"changed")
    assert clone.merge().changes == 1


def test_new_attributes_leave_a_file_its_inode(origin, clone):
    before, position = origin.stat("file"), origin.info().position
    clone.set_attributes("file", mode=0o600, mtime_ns=5, metadata={"a": "b"})
    clone.merge()
    after = origin.stat("file")
    assert (after.inode, after.mode, after.mtime_ns) == (before.inode, 0o600, 5)
    assert [it.kind for it in origin.changes(position)] == ["attributes"]
    assert after.metadata == {"a": "b"} and origin.get("file") == LARGE


@pytest.mark.parametrize("paths", [None, ["dir"]])
def test_a_directory_that_was_deleted_and_filled_again_loses_its_mode(origin, clone, paths):
    clone.delete("dir", recursive=True)
    clone.put("dir/a", b"again")
    clone.merge(paths=paths)
    assert origin.stat("dir").mode == 0o755 and not list(clone.diff())


def test_paths_that_name_nothing_or_half_of_a_rename_are_refused(origin, clone):
    clone.rename("dir", "moved")
    with pytest.raises(holdfast.NotFound, match="typo"):
        clone.merge(paths=["moved", "typo"])
    for path in ("dir", "dir/a"):
        with pytest.raises(holdfast.FailedPrecondition, match="name both paths"):
            clone.merge(paths=[path])
    assert clone.merge(paths=["dir", "moved"]).changes == 1


def test_an_older_snapshot_does_not_undo_a_later_merge(origin, clone):
    older = clone.snapshot("older")
    clone.put("new", b"")
    clone.merge()
    with pytest.raises(holdfast.FailedPrecondition, match="would undo"):
        older.merge()
    clone.rollback("older")
    assert clone.merge().changes == 1 and not origin.exists("new")


def test_a_review_covers_only_its_paths_and_the_bytes_that_it_saw(in_process, origin, clone):
    clone.batch.put({"script": LARGE, "unseen": b""})
    state = clone.diff(paths=["script"]).state
    with pytest.raises(holdfast.ConditionFailed, match="other paths"):
        clone.merge(reviewed=state)
    assert clone.merge(paths=["script"], reviewed=state, dry_run=True).changes == 1
    compact_with_other_bytes(in_process, clone, "script")
    with pytest.raises(holdfast.ConditionFailed):
        clone.merge(paths=["script"], reviewed=state)
    compact_with_other_bytes(in_process, clone, "file")
    assert [it.fields for it in clone.diff(paths=["file"])] == [("content",)]


def compact_with_other_bytes(in_process, volume, path):
    """Points the file at a new slice, as only a modified client would."""
    number = in_process.id_of(volume)
    inode = in_process.read(ns.ReadOperation(kind="OPEN", volume=number, path=path)).entry.inode
    allocate = ns.WriteOperation(kind="ALLOCATE", volume=number, path=path, shapes=[{"chunks": 1}])
    piece = {"slice": slice_id_of(in_process.write(allocate).slices[0]), "length": inode.size}
    digest = layout_digest(inode.inline, unpack(inode.extents), 0, inode.size)
    compact = {"kind": "COMPACT", "volume": number, "path": path, "layout_digest": digest}
    in_process.write(ns.WriteOperation(**compact, pieces=[piece]))


@pytest.mark.parametrize("prefer", [None, "clone", "origin"])
def test_tables_and_indexes_are_never_mixed_from_both_sides(origin, prefer):
    """Old manifests are deleted, so two histories of an index need not share a path."""
    origin.batch.put({".vectors/v/_versions/1.manifest": b"", "ns/table.iceberg": b"1"})
    clone = origin.clone("datasets")
    clone.put(".vectors/v/_versions/2.manifest", b"")
    with pytest.raises(holdfast.FailedPrecondition, match="as a whole"):
        clone.merge(paths=[".vectors/v/_versions"])
    assert clone.merge().changes == 1
    clone.put(".vectors/v/_versions/3.manifest", b"")
    assert clone.merge().changes == 1
    clone.put(".vectors/v/_versions/9.manifest", b"")
    origin.put(".vectors/v/_versions/4.manifest", b"")
    with pytest.raises(holdfast.FailedPrecondition, match="changed on both sides"):
        clone.merge(prefer=prefer)
    clone.put("ns/table.iceberg", b"2")
    with pytest.raises(holdfast.FailedPrecondition, match="is a table"):
        clone.merge(paths=["ns"], prefer=prefer)


def test_hard_links_stay_linked(origin, clone):
    clone.link("file", "dir/second")
    clone.put("new", LARGE)
    clone.link("new", "dir/new")
    clone.merge()
    for first, second in (("file", "dir/second"), ("new", "dir/new")):
        assert origin.stat(first).inode == origin.stat(second).inode
    assert origin.check().ok


def test_a_merge_is_tied_to_the_state_that_was_reviewed(origin, clone):
    clone.put("seen", b"")
    state, snapshot = clone.diff().state, clone.snapshot("reviewed")
    clone.put("unseen", b"")
    for other in (state, snapshot.diff().state):
        with pytest.raises(holdfast.ConditionFailed, match="review it again"):
            clone.merge(reviewed=other)
    with pytest.raises(holdfast.InvalidArgument, match="not the state of a diff"):
        clone.merge(reviewed="")
    snapshot.merge(reviewed=snapshot.diff().state)
    assert origin.exists("seen") and not origin.exists("unseen")
    assert [it.path for it in clone.diff()] == ["unseen"]


def test_quotas_count_the_result_and_versions_keep_what_it_replaced(origin, clone):
    origin.update(quota_bytes=len(LARGE) + 2)
    clone.put("a-larger", LARGE)
    with pytest.raises(holdfast.QuotaExceeded):
        clone.merge()
    clone.put("file", b"")
    clone.merge()
    origin.update(quota_bytes=0)
    origin.objects.configure(versioning="enabled")
    clone.delete("a-larger")
    clone.merge()
    assert origin.undelete("a-larger") == 1 and origin.get("a-larger") == LARGE


def test_a_clone_does_not_merge_into_a_new_volume_of_its_origins_name(in_process, origin, clone):
    in_process.delete_volume("origin", force=True)
    in_process.volume("origin", create=True)
    clone.put("new", b"")
    assert [it.path for it in clone.diff()] == ["new"]
    with pytest.raises(holdfast.NotFound, match="was deleted"):
        clone.merge()


def step(in_process, clone, merge_id, is_continued):
    request = ns.MergeRequest(name=clone.name, merge_id=merge_id, is_continued=is_continued)
    return in_process.call(methods.MERGE_VOLUME, request).state


@pytest.mark.usefixtures("tiny_steps")
def test_readers_see_nothing_and_writers_wait_until_the_last_step(in_process, origin, clone):
    clone.delete("dir", recursive=True)
    clone.batch.put({f"new/{number}": LARGE for number in range(5)})
    before, position, merge_id, steps = tree_of(origin), origin.info().position, os.urandom(16), 0
    put = ns.WriteOperation(kind=ns.WriteOperation.PUT, volume=in_process.id_of(origin), path="x")
    while step(in_process, clone, merge_id, steps > 0) == ns.MergeOutcome.UNFINISHED:
        steps += 1
        in_process.collect()
        assert tree_of(origin) == before and not list(origin.changes(position))
        assert "a merge into" in in_process.apply_batch([put]).results[0].error.message
    assert steps > 5 and tree_of(origin) == tree_of(clone)
    assert not in_process.apply_batch([put]).results[0].HasField("error")


@pytest.mark.usefixtures("tiny_steps")
def test_a_merge_whose_client_has_gone_leaves_nothing_behind(in_process, origin, clone):
    clone.batch.put({f"new/{number}": LARGE for number in range(5)})
    before, merge_id = tree_of(origin), os.urandom(16)
    for number in range(6):
        assert step(in_process, clone, merge_id, number > 0) == ns.MergeOutcome.UNFINISHED
    expired = [records.ExpiredRecall(key=key) for key in in_process.rows(tables.RECALLS)]
    in_process.rig.apply(change_leases=records.LeaseCommand(expired=expired))
    assert step(in_process, clone, merge_id, True) == ns.MergeOutcome.INTERRUPTED
    assert tree_of(origin) == before and len(list(clone.diff())) == 5
    for volume in (origin, clone):
        in_process.delete_volume(volume.name, force=True)
    in_process.collect_all()
    assert not in_process.chunks and not in_process.rows(tables.LAYERS)
    in_process.check_references()


def test_one_more_than_the_limit_of_changes_is_refused(origin, clone, monkeypatch):
    monkeypatch.setattr(merger, "_LIMITS", (20, 80))
    clone.batch.put({f"many/{number}": b"" for number in range(21)})
    with pytest.raises(holdfast.FailedPrecondition, match="merge it in parts"):
        clone.merge()
    origin.put("writable", b"")
    clone.delete("many/0")
    assert clone.merge().changes == 20
