"""What diffs and merges leave out: caches, the ignore file, and patterns."""

import random
import subprocess

import pytest

import holdfast
from tests.client.volumes.test_merge_content import clone, origin, steps

__all__ = ["clone", "origin", "steps"]


@pytest.mark.usefixtures("steps")
def test_caches_are_left_out_and_go_with_their_directory(origin, clone):
    for volume in (origin, clone):
        for path in ("dir/__pycache__/a.pyc", ".pytest_cache/v/cache/nodeids", ".coverage"):
            volume.put(path, b"\0" + volume.name.encode())
    assert not list(clone.diff()) and len(list(origin.diff(clone))) == 3
    assert clone.merge().excluded == (".coverage", ".pytest_cache/", "dir/__pycache__/")
    clone.delete("dir", recursive=True)
    assert not clone.merge().conflicts and not origin.exists("dir")
    clone.put("kept/.coverage", b"")
    clone.merge(exclude=["!kept/.coverage"])
    assert origin.exists("kept/.coverage") and origin.get(".coverage") == b"\0origin"


@pytest.mark.usefixtures("steps")
def test_what_is_excluded_stays_for_a_later_merge(origin, clone):
    clone.put(".holdfastignore", b"\xef\xbb\xbf/build/\r\n# objects\r\n*.o\r\n")
    clone.batch.put({f"build/{it}": b"" for it in range(5)} | {"x.o": b"", "x.log": b"", "x": b""})
    clone.delete("dir", recursive=True)
    exclude = ["*.log", "dir/b"]
    diff = clone.diff(exclude=exclude)
    assert [it.path for it in diff] == [".holdfastignore", "dir/", "dir/a", "x"]
    with pytest.raises(holdfast.ConditionFailed, match="excluded other paths"):
        clone.merge(reviewed=diff.state)
    report = clone.merge(exclude=exclude, reviewed=diff.state)
    assert (report.excluded, report.conflicts) == (("build/", "dir/b", "x.log", "x.o"), {})
    assert [it.path for it in origin.list("dir/")] == ["dir/b"] and not origin.exists("x.o")
    assert [it.path for it in clone.diff()] == ["dir/b", "x.log"]
    clone.rename("x", "build/x")
    clone.rename("binary", "build/binary")
    with pytest.raises(holdfast.FailedPrecondition, match="its new path is excluded"):
        clone.merge()


def test_an_ignore_file_in_another_encoding_is_read_or_refused(clone):
    clone.batch.put({".holdfastignore": "# café\n.*".encode("latin-1"), ".env": b""})
    assert not list(clone.diff())
    for encoding in ("utf-16", "utf-16-le"):
        clone.put(".holdfastignore", ".*".encode(encoding))
        with pytest.raises(holdfast.InvalidArgument, match="not UTF-8"):
            clone.merge()


def test_random_patterns_exclude_what_git_ignores(origin, tmp_path):
    chance = random.Random(2)
    subprocess.run(["git", "init", "-q", tmp_path], check=True, timeout=60)
    paths = ["a/b/c.o", "a/b/d", "a/c.o", "a/x/b/e", "b/a", "b/é f", "c.o", "d", "keep/a/c.o"]
    for path in paths:
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).touch()
    clone = origin.clone("clone")
    clone.batch.put(dict.fromkeys(paths, b""))
    parts = [
        "a",
        "b/",
        "/a",
        "*.o",
        "a/**",
        "**/b",
        "a/*",
        "*",
        "*/",
        "a/**/e",
        "a/**/",
        "**",
        "?",
        "**/a/",
        "[!a]",
        "/*",
        "[cd]*",
        "é*",
        "keep",
    ]
    for _ in range(100):
        patterns = ["!" * (chance.random() < 0.4) + it for it in chance.choices(parts, k=3)]
        command = ["git", "ls-files", "-oz", *(f"--exclude={it}" for it in patterns)]
        git = subprocess.run(command, cwd=tmp_path, capture_output=True, check=True, timeout=60)
        found, page = [], None
        while page is None or page.next_token:
            page = clone.diff_page(exclude=patterns, limit=2, token=page and page.next_token)
            found += [it.path for it in page.differences]
        assert found == git.stdout.decode().split("\0")[:-1], patterns


@pytest.mark.parametrize("exclude", ["*.o", [""], ["# no"], [3], ["a\\"], ["x" * 70_000]])
def test_bad_patterns_are_refused(clone, exclude):
    with pytest.raises(holdfast.InvalidArgument, match="pattern"):
        clone.merge(exclude=exclude)
