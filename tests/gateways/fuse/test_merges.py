"""Merges between volumes that are mounted."""

import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

import holdfast
from tests.support.fuse.mounts import GIT, Mount

pytestmark = [pytest.mark.process, pytest.mark.full]


def test_a_merge_has_what_write_back_mounts_hold_and_mounts_see_it(flash_cluster, volume, tmp_path):
    volume.batch.put({"work/edited": b"old", "work/lib/kept": b"kept"})
    clone = volume.clone(f"{volume.name}-clone")
    with (
        Mount(flash_cluster, volume.name, tmp_path / "origin", "--write-back") as origin,
        Mount(flash_cluster, clone.name, tmp_path / "clone", "--write-back") as agent,
    ):
        assert (origin / "work/edited").read_bytes() == b"old"
        for number in range(50):
            (agent / f"work/new-{number}").write_bytes(b"new")
            (origin / f"work/lib/own-{number}").write_bytes(b"own")
        (agent / "work/edited").write_bytes(b"edited")
        (agent / "work/lib").rename(agent / "work/src")
        assert clone.merge().changes == 52
        assert (origin / "work/edited").read_bytes() == b"edited"
        assert len(list((origin / "work/src").iterdir())) == 51
        assert not (origin / "work/lib").exists()


def test_a_database_is_not_replaced_under_an_open_connection(flash_cluster, volume, tmp_path):
    with Mount(flash_cluster, volume.name, tmp_path / "origin") as origin:
        with closing(sqlite3.connect(origin / "app.db")) as database:
            database.executescript("PRAGMA journal_mode=WAL; CREATE TABLE t (it)")
        clone = volume.clone(f"{volume.name}-clone")
        with Mount(flash_cluster, clone.name, tmp_path / "clone") as agent:
            with closing(sqlite3.connect(agent / "app.db")) as database:
                database.executescript("INSERT INTO t VALUES (1)")
        with closing(sqlite3.connect(origin / "app.db")) as database:
            assert not database.execute("SELECT * FROM t").fetchall()
            with pytest.raises(holdfast.FailedPrecondition, match="open in the origin"):
                clone.merge()
        clone.merge()
        with closing(sqlite3.connect(origin / "app.db")) as database:
            assert database.execute("SELECT * FROM t").fetchall() == [(1,)]


# What each agent does in its clone. Several edit one file, and some edit files that others move.
TASKS = [
    *(f"sed -i '{line}a # note {line}' lib/parser.py" for line in (20, 80, 140)),
    "git mv lib/text.py lib/texts.py; sed -i '30a # moved' lib/texts.py",
    "sed -i '300a # edited' lib/text.py; chmod +x lib/parser.py",
    "git rm -rq lib/json",
    "git mv lib/mime lib/media",
    "echo '# end' >> lib/mime/text.py; sed -i '200a # last' lib/parser.py",
    "echo 'def test_new(): pass' > test_new.py; git add .; git commit -qm first; git gc -q",
    "echo 'def test_new(): pass' > test_new.py; ln -s lib/parser.py link",
]


def shell(script, folder):
    environment = (
        os.environ | GIT | {"PYTHON": sys.executable, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    )
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    command = ["sh", "-ec", script]
    return subprocess.check_output(command, cwd=folder, env=environment, text=True, timeout=300)


@pytest.mark.timeout(900)
def test_ten_agents_that_edit_test_and_commit_merge_into_gits_own_result(
    flash_cluster, volume, tmp_path
):
    """The repository holds some of Python's own library."""
    plain, library = tmp_path / "plain", Path(os.__file__).parent
    for source, name in (("json", "json"), ("email/mime", "mime")):
        shutil.copytree(
            library / source, plain / "lib" / name, ignore=shutil.ignore_patterns("__pycache__")
        )
    for source, name in (("argparse.py", "parser.py"), ("textwrap.py", "text.py")):
        shutil.copy(library / source, plain / "lib" / name)
    (plain / "test_parser.py").write_text(
        "from lib import parser\ndef test_it(): parser.Namespace()\n"
    )
    (plain / ".gitignore").write_text("__pycache__\n")
    shell("git init -q -b main; git add .; git commit -qm base; git tag base", plain)
    with Mount(flash_cluster, volume.name, tmp_path / "origin") as origin:
        shell(f"cp -a . {origin}", plain)
        clones = [volume.clone(f"{volume.name}-{number}") for number in range(len(TASKS))]
        for number, (clone, task) in enumerate(zip(clones, TASKS, strict=True)):
            work = (
                f"{task}; $PYTHON -m pytest -q; git add -A; git commit -q --allow-empty -m {number}"
            )
            with Mount(flash_cluster, clone.name, tmp_path / "clone", "--write-back") as mounted:
                shell(work, mounted)
                assert any(clone.diff())  # This also makes the mount write back.
            shell(f"git checkout -q -b b{number} base; {work}", plain)
            shell(f"git checkout -q main; git merge -q -m merge b{number}", plain)
        for clone in clones:
            assert not clone.merge(reviewed=clone.diff().state, delete=True).conflicts
        tree = "git fsck --strict >&2; git add -Af -- . ':!*.pyc' ':!.pytest_cache'; git write-tree"
        assert shell(tree, origin) == shell("git rev-parse main^{tree}", plain)
        assert not [it for it in volume.list(recursive=True) if "cache" in it.path]
        subjects = shell("git log --all --format=%s", origin).split()
        assert sorted(subjects) == sorted(["base", "first", *map(str, range(len(TASKS)))])
