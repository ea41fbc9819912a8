"""Merges that depend on content, on moves or on rollbacks, and pulls."""

import random
import subprocess

import pytest

import holdfast
from holdfast._volumes.merging.contents import Contents
from holdfast_metanode.state import tables
from holdfast_proto import command_pb2 as records
from tests.client.volumes.test_merge import CONFLICTS, LARGE, conflicts_of, contents

LINES = b"".join(b"line %d\n" % number for number in range(300))


def edit(volume, number, path="app.py"):
    text = volume.get(path).replace(
        b"line %d\n" % number, b"%s %d\n" % (volume.name.encode(), number)
    )
    volume.put(path, text)


@pytest.fixture
def origin(in_process):
    volume = in_process.volume("origin", create=True)
    volume.mkdir("dir")
    volume.mkdir("archive")
    volume.batch.put({"app.py": LINES, "dir/a": b"a", "dir/b": b"b", "binary": LARGE})
    return volume


@pytest.fixture
def clone(origin):
    return origin.clone("clone")


@pytest.fixture(params=["one step", "many steps"])
def steps(request):
    if request.param == "many steps":
        request.getfixturevalue("tiny_steps")


# ---------------------------------------------------------------------------- content


def test_random_edits_merge_as_git_merges_them(in_process, origin, tmp_path):
    chance, outcomes = random.Random(1), set()
    words = [b"}\n", b"\n", b"pass\r\n", b"caf\xe9\n", *(b"%d\n" % it for it in range(20))]
    for number in range(30):
        base = chance.choices(words, k=chance.choice([8, 30, 600]))
        origin.put("text", b"".join(base))
        (tmp_path / "base").write_bytes(b"".join(base))
        clone = origin.clone(f"clone-{number}")
        for volume, name in ((origin, "ours"), (clone, "theirs")):
            lines = list(base)
            for _ in range(2):
                at = chance.randrange(len(lines))
                lines[at : at + chance.randrange(3)] = chance.choices(words, k=chance.randrange(3))
            volume.put("text", b"".join(lines))
            (tmp_path / name).write_bytes(b"".join(lines))
        in_process.collect_all()
        command = ["git", "merge-file", "-p", "ours", "base", "theirs"]
        git = subprocess.run(command, cwd=tmp_path, capture_output=True, timeout=60)
        outcomes.add(git.returncode == 0)
        if git.returncode:
            assert conflicts_of(clone) == {"text": "changed on both sides"}
        else:
            assert not clone.merge().conflicts and origin.get("text") == git.stdout
    assert outcomes == {True, False}


@pytest.mark.usefixtures("steps")
def test_equal_content_and_a_mode_beside_an_edit_are_no_conflicts(origin, clone):
    huge = LARGE * 600
    for volume in (origin, clone):
        volume.batch.put({"small": b"same", "large": LARGE[1:], "huge": huge})
        volume.symlink("app.py", "link")
    origin.set_attributes("app.py", mode=0o755)
    edit(clone, 1)
    clone.set_attributes("dir/a", mode=0o600)
    origin.put("dir/a", b"edited")
    origin.put("binary", LARGE)  # Writing the same bytes again is no change.
    clone.delete("binary")
    clone.put("dir/b", b"b")
    origin.delete("dir/b")
    report = clone.merge()
    assert (report.conflicts, report.combined) == ({}, ("app.py", "dir/a"))
    assert origin.get("app.py") == clone.get("app.py") and origin.stat("app.py").mode == 0o755
    assert (origin.get("dir/a"), origin.stat("dir/a").mode) == (b"edited", 0o600)
    assert not origin.exists("binary") and not origin.exists("dir/b")
    origin.put("huge", huge + b"1")
    clone.put("huge", huge + b"2")
    for volume, at in ((origin, 1), (clone, 1999)):
        volume.write("large", at, b"\n")
    assert conflicts_of(clone).keys() == {"huge", "large"}


def test_a_text_of_some_megabytes_is_merged(in_process, origin):
    origin.append("app.py", b"more\n" * 700_000)
    clone = origin.clone("clone")
    edit(origin, 1)
    edit(clone, 200)
    in_process.collect_all()
    clone.merge()
    assert origin.get("app.py") == clone.get("app.py").replace(b"line 1\n", b"origin 1\n")


def test_a_merged_text_has_the_attributes_of_both_sides(origin, clone):
    edit(origin, 1)
    edit(clone, 200)
    origin.set_attributes("app.py", uid=7, tags={"a": "b"})
    clone.set_attributes("app.py", mode=0o700)
    assert clone.merge(dry_run=True).combined == ("app.py",) and b"clone" not in origin.get(
        "app.py"
    )
    clone.merge()
    merged, text = origin.stat("app.py"), origin.get("app.py")
    assert (merged.uid, merged.mode) == (7, 0o700) and origin.check().ok
    assert text == LINES.replace(b"line 1\n", b"origin 1\n").replace(b"line 200\n", b"clone 200\n")


def test_more_questions_than_fit_one_step_survive_an_interruption(in_process, origin, monkeypatch):
    paths = [f"many/{number}" for number in range(230)]
    origin.batch.put(dict.fromkeys(paths, b"a\n\nb\n"))
    clone = origin.clone("clone")
    origin.batch.put(dict.fromkeys(paths, b"A\n\nb\n"))
    clone.batch.put(dict.fromkeys(paths, b"a\n\nB\n"))
    calls, answer = [], Contents.answers

    def answer_late(*arguments):
        calls.append(None)
        if len(calls) == 2:
            expired = [records.ExpiredRecall(key=it) for it in in_process.rows(tables.RECALLS)]
            in_process.rig.apply(change_leases=records.LeaseCommand(expired=expired))
        return answer(*arguments)

    monkeypatch.setattr(Contents, "answers", answer_late)
    assert len(clone.merge().combined) == 230 and len(calls) == 5
    assert {*origin.batch.get(paths)} == {b"A\n\nB\n"}


# ---------------------------------------------------------------------------- moves


@pytest.mark.usefixtures("steps")
def test_an_edit_follows_a_file_that_the_origin_has_moved(origin, clone):
    clone.put("new.py", LINES + b"new")
    clone.merge()
    origin.rename("new.py", "dir/new.py")
    origin.rename("dir", "lib")
    origin.rename("app.py", "lib/app.py")
    origin.append("lib/app.py", b"origin\n")
    for path in ("app.py", "new.py"):
        edit(clone, 5, path)
    clone.put("dir/a", b"edited")
    assert not clone.merge().conflicts
    assert origin.get("lib/app.py") == clone.get("app.py") + b"origin\n"
    assert origin.get("lib/new.py") == clone.get("new.py") and origin.get("lib/a") == b"edited"
    assert not origin.exists("dir") and not origin.exists("app.py")


@pytest.mark.usefixtures("steps")
@pytest.mark.parametrize("is_written_again", [True, False])
@pytest.mark.parametrize("mover", ["clone", "origin"])
def test_a_text_that_was_moved_and_edited_is_found_by_its_lines(
    origin, clone, mover, is_written_again
):
    """The file comes from an earlier merge, so that each side has its own inode for it."""
    clone.batch.put({"text": LINES, "nearly": LINES[:2000]})
    clone.merge()
    moving, other = (clone, origin) if mover == "clone" else (origin, clone)
    moving.rename("text", "lib/moved")
    moving.put("lib/unrelated", LINES[:1500])
    if is_written_again:
        edit(moving, 1, "lib/moved")
    edit(other, 200, "text")
    expected = moving.get("lib/moved").replace(b"line 200\n", b"%s 200\n" % other.name.encode())
    assert not clone.merge().conflicts
    assert origin.get("lib/moved") == expected and not origin.exists("text")


@pytest.mark.parametrize("exclude", [[], ["*.bak"]])
@pytest.mark.parametrize(("old", "path"), [("app.py", "app.py"), ("dir", "dir/text")])
def test_an_edit_stays_out_of_the_backup_of_a_save(origin, exclude, old, path):
    origin.put("dir/text", LINES)
    clone = origin.clone("clone")
    clone.rename(old, f"{old}.bak")
    clone.put(path, LINES)
    edit(clone, 1, path)
    edit(origin, 200, path)
    assert clone.merge(exclude=exclude).combined == (path,)
    assert b"clone 1" in origin.get(path) and b"origin 200" in origin.get(path)
    assert origin.exists(f"{old}.bak") != bool(exclude)


@pytest.mark.parametrize("mover", ["clone", "origin"])
def test_deleting_a_text_that_was_moved_and_written_again_is_a_conflict(origin, clone, mover):
    moving, other = (clone, origin) if mover == "clone" else (origin, clone)
    moving.rename("app.py", "moved")
    edit(moving, 1, "moved")
    other.delete("app.py")
    assert conflicts_of(clone).keys() == {"moved" if mover == "clone" else "app.py"}


def test_an_edit_does_not_follow_another_file_that_resembles_a_deleted_one(origin):
    origin.put("nearly", LINES[:2000])
    clone = origin.clone("clone")
    origin.delete("nearly")
    origin.rename("app.py", "moved")
    edit(origin, 1, "moved")
    edit(clone, 100, "nearly")
    assert conflicts_of(clone) == {"nearly": "changed in the clone, and gone from the origin"}


@pytest.mark.parametrize("prefer", ["clone", "origin"])
def test_a_deletion_in_a_directory_that_the_origin_has_renamed_is_named(origin, clone, prefer):
    clone.delete("dir/a")
    origin.rename("dir", "lib")
    assert "dir/a" in clone.merge(prefer=prefer).conflicts
    assert origin.exists("lib/a") == (prefer == "origin") and origin.exists("lib/b")


def move_into_renamed(origin, clone):
    clone.rename("dir", "archive/dir")
    clone.put("archive/dir/a", b"edited")
    origin.rename("archive", "old")


def move_onto_taken(origin, clone):
    clone.rename("dir/a", "taken")
    origin.put("taken", b"taken")


def swap_with_edited(origin, clone):
    for source, path in (("dir/a", "spare"), ("dir/b", "dir/a"), ("spare", "dir/b")):
        clone.rename(source, path)
    origin.put("dir/b", b"edited")


@pytest.mark.usefixtures("steps")
@pytest.mark.parametrize("change", [move_into_renamed, move_onto_taken, swap_with_edited])
def test_a_move_that_loses_is_not_made(origin, clone, change):
    change(origin, clone)
    before = contents(origin)
    assert "dir/a" in clone.merge(prefer="origin").conflicts
    assert contents(origin) == before


# ---------------------------------------------------------------------------- rollbacks and reviews


def test_a_rollback_of_the_origin_brings_back_the_work_that_it_undid(in_process, origin):
    origin.snapshot("start")
    clone = origin.clone("clone")
    clone.batch.put({"first": LARGE, "passing": b""})
    clone.merge()
    origin.snapshot("between")
    clone.put("second", b"")
    clone.delete("passing")
    clone.merge()
    origin.delete("first")
    origin.snapshot("end")
    in_process.collect_all()
    for snapshot, left in (
        ("start", ["first", "second"]),
        ("end", []),
        ("between", ["passing", "second"]),
    ):
        state = clone.diff().state
        origin.rollback(snapshot)
        assert [it.path for it in clone.diff()] == left
    with pytest.raises(holdfast.ConditionFailed, match="rolled back"):
        clone.merge(reviewed=state)
    clone.merge()
    assert contents(origin) == contents(clone)


def test_what_was_pulled_and_rolled_back_returns_only_after_a_review(origin, clone):
    origin.snapshot("good")
    clone.put("work", b"")
    clone.merge()
    origin.put("bad", b"")
    clone.pull()
    origin.rollback("good")
    for call in (clone.merge, clone.pull):
        with pytest.raises(holdfast.FailedPrecondition, match="as reviewed"):
            call()
    clone.delete("bad")
    assert clone.merge(reviewed=clone.diff().state).changes == 1 and clone.pull().changes == 0


def test_a_review_covers_a_change_through_another_hard_link(origin):
    origin.link("binary", "link")
    clone = origin.clone("clone")
    clone.put("binary", b"clone")
    state = clone.diff().state
    origin.append("link", b"later")
    with pytest.raises(holdfast.ConditionFailed):
        clone.merge(reviewed=state, prefer="clone")


def test_a_rollback_of_the_clone_does_not_undo_what_it_has_pulled(origin, clone):
    clone.snapshot("before")
    origin.put("theirs", b"")
    clone.pull()
    clone.rollback("before")
    assert clone.merge().changes == 0 and clone.pull().changes == 1


def test_a_rollback_can_depend_on_the_position(origin):
    position = origin.snapshot("saved").info().position
    origin.put("later", b"")
    with pytest.raises(holdfast.ConditionFailed):
        origin.rollback("saved", if_position=position)
    origin.rollback("saved", if_position=position + 1)
    assert not origin.exists("later")


@pytest.mark.parametrize(
    "later",
    [
        lambda it: edit(it, 100, "dir/text"),
        lambda it: it.delete("dir/text"),
        lambda it: it.rename("binary", "dir/text"),
    ],
)
@pytest.mark.parametrize("is_renamed", [False, True])
def test_a_review_covers_what_the_merge_would_overwrite(origin, later, is_renamed):
    origin.put("dir/text", LINES)
    clone = origin.clone("clone")
    edit(clone, 1, "dir/text")
    edit(origin, 200, "dir/text")
    if is_renamed:
        clone.rename("dir", "lib")
    state = clone.diff().state
    origin.batch.put({"dir/a": b"elsewhere", "new": b""})
    assert clone.merge(reviewed=state, dry_run=True).combined
    later(origin)
    before = contents(origin)
    with pytest.raises(holdfast.ConditionFailed, match="dir/text"):
        clone.merge(reviewed=state, prefer="clone")
    assert contents(origin) == before
    clone.merge(reviewed=clone.diff().state, prefer="clone")


# ---------------------------------------------------------------------------- pulls


@pytest.mark.usefixtures("steps")
def test_a_clone_takes_its_origins_changes_and_keeps_its_own(in_process, origin, clone):
    for number in range(3):
        edit(origin, number)
        edit(clone, 100 + number * 2)
        origin.put(f"theirs-{number}", LARGE)
        clone.put(f"ours-{number}", LARGE)
        assert f"theirs-{number}" in [it.path for it in clone.diff(incoming=True)]
        before = contents(origin)
        assert clone.pull().combined == ("app.py",) and contents(origin) == before
        in_process.collect_all()
    diff = clone.diff()
    changes = list(diff)
    assert [it.path for it in changes] == ["app.py", "ours-0", "ours-1", "ours-2"]
    assert b"origin" not in diff.patch(changes[0]) and not list(clone.diff(incoming=True))
    clone.merge()
    assert contents(origin) == contents(clone) and clone.check().ok


def test_a_resolved_conflict_merges_with_what_the_origin_changes_later(origin, clone):
    for volume in (origin, clone):
        edit(volume, 1)
    clone.rename("dir/a", "moved")
    origin.delete("dir/a")
    conflicts = conflicts_of(clone)
    with pytest.raises(holdfast.MergeConflict):
        clone.pull()
    incoming = clone.diff(incoming=True)
    assert b"+origin 1\n" in incoming.patch(next(incoming))
    clone.put("app.py", resolved := LINES.replace(b"line 1\n", b"both 1\n"))
    edit(origin, 50)
    with pytest.raises(holdfast.ConditionFailed, match=r"app\.py"):
        clone.resolve(["app.py"], reviewed=incoming.state)
    clone.put("app.py", resolved := resolved.replace(b"line 50\n", b"origin 50\n"))
    assert len(clone.resolve(list(conflicts)).conflicts) == 2 and clone.get("app.py") == resolved
    edit(origin, 200)
    assert not clone.merge().conflicts and origin.get("moved") == b"a"
    assert origin.get("app.py") == resolved.replace(b"line 200\n", b"origin 200\n")


def test_resolving_a_directory_still_combines_what_has_no_conflict(origin):
    origin.batch.put({"dir/a": LINES, "dir/b": LINES})
    clone = origin.clone("clone")
    for volume, number in ((origin, 1), (clone, 200)):
        edit(volume, 1, "dir/a")
        edit(volume, number, "dir/b")
    assert clone.resolve(["dir"]).conflicts.keys() == {"dir/a"}
    clone.merge()
    assert b"origin 1" in origin.get("dir/b") and b"clone 1" in origin.get("dir/a")


@pytest.mark.parametrize("reason", CONFLICTS)
def test_resolving_the_paths_that_are_named_ends_each_kind_of_conflict(origin, reason):
    origin.put("file", LARGE + b"file")
    clone = origin.clone("clone")
    for change, volume in zip(CONFLICTS[reason], (clone, origin), strict=True):
        change(volume)
    clone.resolve(list(conflicts_of(clone)))
    assert not clone.merge().conflicts


def test_resolving_a_deleted_directory_keeps_a_file_that_the_origin_moved_into_it(origin, clone):
    clone.delete("dir", recursive=True)
    origin.rename("app.py", "dir/app.py")
    assert "app.py" in clone.resolve(list(conflicts_of(clone))).conflicts
    clone.merge()
    clone.pull()
    assert origin.get("app.py") == clone.get("app.py") == LINES and not origin.exists("dir")


def test_the_losing_end_of_a_move_is_not_merged_alone(origin, clone):
    move_onto_taken(origin, clone)
    with pytest.raises(holdfast.FailedPrecondition, match="name both paths"):
        clone.merge(paths=["taken"], prefer="origin")


def test_a_merge_can_delete_its_clone_but_only_a_whole_one(in_process, origin, clone):
    clone.put("new", LARGE)
    clone.snapshot("kept")
    with pytest.raises(holdfast.InvalidArgument, match="in full"):
        clone.merge(paths=["new"], delete=True)
    clone.merge(delete=True, dry_run=True)
    clone.merge(delete=True)
    in_process.collect_all()
    assert origin.get("new") == LARGE
    with pytest.raises(holdfast.NotFound):
        in_process.volume("clone")
