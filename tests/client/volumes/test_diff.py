"""What differs between two states of a volume."""

import pytest

import holdfast
from holdfast_proto import command_pb2 as records
from tests.support.volumes.in_process import InProcess

LARGE = bytes(range(1, 251)) * 8


def changes(diff):
    return [
        (it.kind, it.before.path, it.path) if it.kind == "renamed" else (it.kind, it.path)
        for it in diff
    ]


@pytest.fixture
def origin(in_process):
    return in_process.volume("origin", create=True)


def test_each_kind_of_change_is_named_in_the_order_of_the_paths(origin):
    origin.batch.put(dict.fromkeys(["edited", "gone", "lib/a", "lib/b", "mode", "moved"], LARGE))
    clone = origin.clone("clone")
    clone.write("edited", 0, b"x")
    clone.delete("gone")
    clone.rename("lib", "src")
    clone.delete("src/a")
    clone.set_attributes("mode", mode=0o755, tags={"a": "b"})
    clone.rename("moved", "src/moved")
    clone.mkdir("empty")
    origin.put("later", b"")
    found = list(clone.diff())
    assert changes(found) == [
        ("changed", "edited"),
        ("added", "empty/"),
        ("deleted", "gone"),
        ("changed", "mode"),
        ("renamed", "lib/", "src/"),
        ("deleted", "src/a"),
        ("renamed", "moved", "src/moved"),
    ]
    assert (found[3].fields, found[5].before.path) == (("mode", "tags"), "lib/a")
    assert ("renamed", "src/", "lib/") in changes(clone.diff(origin))
    assert changes(clone.diff(paths=["src/b", "mod"])) == [("added", "src/b")]


def test_the_work_depends_on_the_difference_and_not_on_the_volume(origin):
    """A page ends after 5,000 rows, so a single one shows that the other files were not read."""
    origin.batch.put({f"data/{number}": b"" for number in range(3000)})
    origin.link("data/1", "second-name")
    clone = origin.clone("clone")
    clone.rename("data", "moved")
    clone.append("second-name", b"more")
    page = clone.diff_page()
    assert page.next_token is None
    assert changes(page.differences) == [
        ("renamed", "data/", "moved/"),
        ("changed", "moved/1"),
        ("changed", "second-name"),
    ]


def test_a_file_with_more_names_than_it_stores_is_found_under_all_of_them(origin):
    names = [f"{number:02}/link" for number in range(20)]
    origin.put(names[0], b"old")
    for name in names[1:]:
        origin.link(names[0], name)
    clone = origin.clone("clone")
    clone.append(names[0], b" and new")
    assert [it.path for it in clone.diff()] == names
    clone.merge()
    assert {(it.inode, it.links, it.size) for it in map(origin.stat, names)} == {
        (origin.stat(names[0]).inode, 20, 11)
    }


def test_other_bytes_under_the_same_etag_and_time_are_a_change(in_process, origin):
    origin.objects.put("file", b"one", etag="chosen")
    before = origin.snapshot("before")
    origin.objects.put("file", b"two", etag="chosen")
    origin.set_attributes("file", mtime_ns=before.stat("file").mtime_ns)
    assert [it.fields for it in before.diff(origin)] == [("content",)]


def test_a_base_keeps_its_data_until_the_next_merge(in_process, origin):
    origin.put("file", b"first\n" * 300)
    clone = origin.clone("clone")
    clone.put("file", b"second\n" * 300)
    clone.merge()
    clone.put("file", b"third\n")
    in_process.collect_all()
    diff = clone.diff()
    change = next(diff)
    assert diff.patch(change).count(b"\n-second") == 300
    origin.delete("file")
    in_process.collect_all()
    assert diff.patch(change).count(b"\n-second") == 300
    clone.put("file", b"fourth\n")
    clone.merge(prefer="clone")
    assert origin.get("file") == b"fourth\n"
    in_process.collect_all()
    assert not in_process.chunks


def test_a_base_does_not_keep_a_file_that_is_too_large_for_a_merge_by_lines(in_process, origin):
    origin.put("large", b"line\n" * 2_000_000)
    for volume in (origin.clone("clone"), origin):
        volume.delete("large")
    in_process.collect_all()
    assert not in_process.chunks


def test_a_base_keeps_no_data_once_the_origin_is_deleted(in_process, origin):
    origin.put("text", b"line\n" * 300)
    clone = origin.clone("clone")
    second = clone.clone("second")
    for volume in (clone, second):
        volume.delete("text")
    second.merge()
    in_process.delete_volume("origin", force=True)
    in_process.collect_all()
    assert not in_process.chunks and [it.path for it in clone.diff()] == ["text"]


def test_a_base_that_level_10_has_emptied_is_never_read_as_zeros(dict_transfers):
    cluster = InProcess(level=10)
    origin = cluster.volume("origin", create=True)
    origin.put("file", b"line\n" * 300)
    clone = origin.clone("clone")
    clone.put("file", b"clone\n")
    origin.put("file", bytes(1500))
    cluster.collect_all()
    cluster.rig.apply(raise_level=records.RaiseLevel(level=11))
    diff = clone.diff()
    assert b"no longer stored" in diff.patch(next(diff))
    with pytest.raises(holdfast.MergeConflict, match="changed on both sides"):
        clone.merge()


def test_states_that_cannot_be_compared_are_refused(in_process, origin):
    with pytest.raises(holdfast.FailedPrecondition, match="is not a clone"):
        origin.diff()
    with pytest.raises(holdfast.InvalidArgument, match="not snapshots or clones of one volume"):
        origin.diff(in_process.volume("other", create=True))
    for arguments in ({"later": "origin"}, {"paths": "a"}, {"paths": []}, {"token": "?"}):
        with pytest.raises(holdfast.InvalidArgument):
            origin.diff_page(**arguments)


def test_volumes_from_below_level_10_are_compared_and_their_old_clones_not_merged(dict_transfers):
    cluster = InProcess(level=9)
    origin = cluster.volume("origin", create=True)
    origin.batch.put(dict.fromkeys(["a/b/edited", "a/b/linked", "a/moved", "c/kept"], b"old"))
    origin.link("a/b/linked", "c/link")
    snapshot, old = origin.snapshot("before"), origin.clone("old")
    origin.append("a/b/edited", b"!")
    cluster.rig.apply(raise_level=records.RaiseLevel(level=10))
    assert (
        changes(snapshot.diff(origin)) == changes(old.diff(origin)) == [("changed", "a/b/edited")]
    )
    with pytest.raises(holdfast.FailedPrecondition, match="below feature level 10"):
        old.merge()
    new = origin.clone("new")
    new.rename("a/moved", "c/moved")
    new.append("c/link", b"!")
    expected = [("changed", "a/b/linked"), ("changed", "c/link"), ("renamed", "a/moved", "c/moved")]
    assert changes(new.diff()) == expected
    new.merge()
    assert not changes(new.diff(origin))
