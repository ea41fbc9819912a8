"""Merges of SQLite databases and git repositories, which the real programs write and check."""

import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

import holdfast
from tests.client.volumes.test_merge import conflicts_of

WRITER = """
import os, sqlite3, sys
database = sqlite3.connect("app.db")
database.executescript("PRAGMA journal_mode=WAL; CREATE TABLE IF NOT EXISTS t (who, body)")
database.executemany("INSERT INTO t VALUES (?, zeroblob(200))", [sys.argv[1:2]] * int(sys.argv[2]))
database.commit()
database.execute("SELECT count(*) FROM t").fetchall()
os._exit(0) if sys.argv[3] == "killed" else database.close()
"""
GIT = {
    f"GIT_{who}_{it}": "t@example.com"
    for who in ("AUTHOR", "COMMITTER")
    for it in ("NAME", "EMAIL")
}


@pytest.fixture
def shell(tmp_path):
    """Runs a command on a copy of a volume, and stores what it has changed, as a mount would."""

    def run(volume, *command):
        shutil.rmtree(folder := tmp_path / "copy", ignore_errors=True)
        folder.mkdir()
        before = {}
        for entry in volume.list(recursive=True):
            path = folder / entry.path
            (path if entry.is_dir else path.parent).mkdir(parents=True, exist_ok=True)
            before[entry.path] = None if entry.is_dir else volume.get(entry.path)
            entry.is_dir or path.write_bytes(before[entry.path])
        command = command if command[1:] else ("sh", "-ec", *command)
        environment = os.environ | GIT | {"GIT_CONFIG_GLOBAL": os.devnull}
        output = subprocess.check_output(command, cwd=folder, env=environment, timeout=60)
        after = {
            f"{it.relative_to(folder)}{'/' * it.is_dir()}": None if it.is_dir() else it.read_bytes()
            for it in folder.rglob("*")
        }
        for path in sorted(before.keys() - after.keys(), reverse=True):
            volume.delete(path, missing_ok=True)
        for path, data in sorted(after.items() - before.items(), key=lambda it: it[0]):
            volume.mkdir(path, exist_ok=True) if data is None else volume.put(path, data)
        return output.decode().split()

    return run


@pytest.fixture
def origin(in_process):
    return in_process.volume("origin", create=True)


# ---------------------------------------------------------------------------- SQLite


def rows_of(volume, folder, name="app.db"):
    folder.mkdir()
    for entry in volume.list():
        (folder / entry.path).write_bytes(volume.get(entry.path))
    with closing(sqlite3.connect(folder / name)) as database:
        assert database.execute("PRAGMA integrity_check").fetchone() == ("ok",)
        return dict(database.execute("SELECT who, count(*) FROM t GROUP BY who"))


@pytest.mark.parametrize("prefer", ["clone", "origin"])
@pytest.mark.parametrize("ends", [("closed", "killed"), ("killed", "closed"), ("killed", "killed")])
def test_a_database_comes_from_one_side_with_its_journal(shell, origin, tmp_path, ends, prefer):
    shell(origin, sys.executable, "-c", WRITER, "base", "100", "closed")
    clone = origin.clone("clone")
    for volume, end in zip((origin, clone), ends, strict=True):
        shell(volume, sys.executable, "-c", WRITER, volume.name, "300", end)
    assert conflicts_of(clone).keys() == {"app.db"}
    assert conflicts_of(clone, exclude=["*-wal"], paths=["app.db"]).keys() == {"app.db"}
    clone.merge(prefer=prefer)
    assert rows_of(origin, tmp_path / "result") == {"base": 100, prefer: 300}


@pytest.mark.parametrize("writer", ["clone", "origin"])
def test_a_reader_of_a_database_causes_no_conflict(shell, origin, tmp_path, writer):
    shell(origin, sys.executable, "-c", WRITER, "base", "100", "closed")
    clone = origin.clone("clone")
    for volume in (origin, clone):
        arguments = ("300", "closed") if volume.name == writer else ("0", "killed")
        shell(volume, sys.executable, "-c", WRITER, volume.name, *arguments)
    assert not clone.merge().conflicts
    assert rows_of(origin, tmp_path / "result") == {"base": 100, writer: 300}


@pytest.mark.parametrize("mover", ["clone", "origin"])
def test_a_database_is_not_moved_away_from_the_other_sides_journal(shell, origin, mover):
    shell(origin, sys.executable, "-c", WRITER, "base", "100", "closed")
    clone = origin.clone("clone")
    for volume in (origin, clone):
        if volume.name == mover:
            volume.rename("app.db", "moved.db")
        else:
            shell(volume, sys.executable, "-c", WRITER, volume.name, "1", "killed")
    assert "app.db" in conflicts_of(clone)


def test_a_database_whose_move_loses_stays(shell, origin, tmp_path):
    shell(origin, sys.executable, "-c", WRITER, "base", "100", "closed")
    clone = origin.clone("clone")
    shell(origin, sys.executable, "-c", WRITER, "origin", "0", "killed")
    origin.put("taken", b"")
    clone.rename("app.db", "taken")
    clone.merge(prefer="origin")
    assert rows_of(origin, tmp_path / "result") == {"base": 100}


# ---------------------------------------------------------------------------- git


@pytest.fixture
def repository(shell, origin):
    shell(origin, "git init -q -b main --template=; seq 30 > file; git add .; git commit -qm base")
    return origin


def commit(shell, volume, line, more="true"):
    name = f"{volume.name}-{line}"
    shell(volume, f"sed -i 's/^{line}$/{name}/' file; git commit -qam {name}; {more}")


def subjects(shell, volume, refs="--all"):
    return {*shell(volume, f"git fsck --strict >&2; git log {refs} --format=%s")}


@pytest.mark.variations
@pytest.mark.parametrize("prefer", ["clone", "origin", None])
def test_agents_that_commit_are_all_merged_and_keep_their_commits(shell, repository, prefer):
    one, two, three = map(repository.clone, ("one", "two", "three"))
    commit(shell, one, 1, "git gc -q")
    commit(shell, two, 10, "git tag v1; git checkout -qb topic/x; git gc -q")
    commit(shell, two, 12)
    commit(shell, three, 20, "git checkout -q --detach")
    commit(shell, three, 22)
    reports = [it.merge(prefer=prefer) for it in (one, two, three)]
    assert "two/main, two/topic-x, tags/v1" in reports[1].notes[".git/"]
    commit(shell, two, 14, "git commit -q --amend -m amended")
    two.merge()
    assert subjects(shell, repository, "main") == {"base", "one-1"}
    others = {"two-10", "two-12", "amended", "three-20", "three-22"}
    assert subjects(shell, repository) == {"base", "one-1", *others}
    merged = repository.get("file")
    own = "git reset -q --hard; git merge -q -m all $(git for-each-ref --format='%(refname)') >&2"
    shell(repository, own)
    assert repository.get("file") == merged


def test_a_look_at_the_origin_does_not_keep_a_commit_from_its_branch(shell, repository):
    clone = repository.clone("clone")
    commit(shell, clone, 1)
    shell(repository, "git status; git config review.er someone; git gc -q")
    assert not clone.merge().conflicts
    assert subjects(shell, repository, "main") == {"base", "clone-1"}
    assert shell(repository, "git status --short; git config review.er") == ["someone"]


def test_the_lock_of_a_git_that_was_killed_stays_in_its_clone(shell, repository):
    clones = list(map(repository.clone, ("one", "two")))
    for line, clone in zip((1, 10), clones, strict=True):
        commit(shell, clone, line, "touch .git/index.lock .git/refs/heads/main.lock")
        assert ".git/index.lock" in clone.merge().excluded
    commit(shell, repository, 20)


def test_stashes_and_the_commits_of_worktrees_stay_reachable(shell, repository):
    clone = repository.clone("clone")
    stashes = "for it in one two; do echo $it > file; git stash -q -m $it; done"
    worktree = "git worktree add -q --detach tree; git -C tree commit -q --allow-empty -m tree"
    shell(clone, f"{stashes}; {worktree}; rm -r tree")
    commit(shell, repository, 10)
    clone.merge()
    assert {"one", "two", "tree"} <= subjects(shell, repository)


def test_a_pull_after_a_merge_leaves_the_clone_its_branch(shell, repository):
    clone = repository.clone("clone")
    shell(clone, "git checkout -qb topic")
    commit(shell, clone, 1)
    commit(shell, repository, 10)
    clone.merge()
    clone.pull()
    assert shell(clone, "git branch --show-current; git log --format=%s") == [
        "topic",
        "clone-1",
        "base",
    ]
    assert "origin-10" in subjects(shell, clone)


def test_a_merge_after_a_pull_leaves_the_origin_its_branch(shell, repository):
    clone = repository.clone("clone")
    commit(shell, clone, 1)
    commit(shell, repository, 10)
    repository.rename("file", "renamed")
    clone.pull()
    assert subjects(shell, clone) == {"base", "clone-1", "origin-10"}
    clone.merge()
    assert subjects(shell, repository, "main") == {"base", "origin-10"}
    assert subjects(shell, repository) == {"base", "clone-1", "origin-10"}


def test_a_repository_is_never_split_and_never_overwritten(shell, repository):
    clone = repository.clone("clone")
    commit(shell, clone, 1)
    with pytest.raises(holdfast.FailedPrecondition, match="as a whole"):
        clone.merge(paths=[".git/refs"])
    clone.merge(exclude=["objects", "index"])
    assert subjects(shell, repository) == {"base", "clone-1"}
    commit(shell, repository, 10)
    clone.delete(".git", recursive=True)
    assert conflicts_of(clone).keys() == {".git/"}
    with pytest.raises(holdfast.FailedPrecondition, match="would lose commits"):
        clone.merge(prefer="clone")
    assert clone.merge(exclude=[".git"]).excluded == (".git/",)
    clone.merge(prefer="origin")
    assert subjects(shell, repository) == {"base", "clone-1", "origin-10"}
