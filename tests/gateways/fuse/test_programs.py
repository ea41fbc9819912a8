"""Programs that we did not write, in a mount."""

import contextlib
import os
import random
import shutil
import sqlite3
import subprocess
import sys

import numpy as np
import pytest
import safetensors.numpy

from tests.support.fuse.mounts import GIT, WAIT_S, Mount, python
from tests.support.fuse.numpy_wheel import make_wheel
from tests.support.rounds import FULL, rounds

COUNTER = """
import sqlite3, sys
database = sqlite3.connect(sys.argv[1], timeout=120, isolation_level=None)
for _ in range(int(sys.argv[2])):
    database.execute("BEGIN IMMEDIATE")
    database.execute("INSERT INTO t SELECT max(n) + 1, randomblob(3000) FROM t")
    database.execute("COMMIT")
"""


def shell(script, directory):
    ended = subprocess.run(
        ["sh", "-ec", script],
        cwd=directory,
        env=os.environ | GIT,
        capture_output=True,
        text=True,
        timeout=8 * WAIT_S,
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


@pytest.fixture
def source(tmp_path):
    rng, root = random.Random(0), tmp_path / "source"
    for number in range(rounds(8, 500)):
        path = root / f"d{number % 3}/f{number}"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(rng.randbytes(rng.choice((0, 100, 5000, 200_000))))
        path.chmod(rng.choice((0o444, 0o644, 0o755)))
    (root / "link").symlink_to("d0/f0")
    os.link(root / "d1/f1", root / "hard")
    return root


@pytest.mark.variations
def test_git_clones_and_commits_in_one_mount_and_finds_nothing_wrong_in_another(shared, source):
    shell("git init -q --template= && git add . && git commit -qm first", source)
    shell(f"git clone -q --template= file://{source} repository", shared.a)
    shell("echo x > new; git add new; git commit -qm second", shared.a / "repository")
    found = shell("git fsck --strict; git status -s; git log --format=%s", shared.b / "repository")
    assert found == "second\nfirst\n"


def test_tar_finds_no_difference_in_what_it_unpacked(shared, source):
    shell("tar --format=posix -cf ../archive.tar .", source)
    shell(f"tar -xpf {source}/../archive.tar", shared.a)
    assert shell(f"tar -df {source}/../archive.tar", shared.b) == ""


@pytest.mark.variations
def test_sqlite_loses_no_transaction_of_two_mounts(shared):
    count = rounds(6, 100)
    with contextlib.closing(sqlite3.connect(shared.a / "db")) as database:
        database.executescript("CREATE TABLE t (n, filler); INSERT INTO t VALUES (0, '')")
        with (
            python(COUNTER, shared.a / "db", str(count)) as first,
            python(COUNTER, shared.b / "db", str(count)) as second,
        ):
            assert (first.wait(2 * WAIT_S), second.wait(2 * WAIT_S)) == (0, 0)
        assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        numbers = [n for (n,) in database.execute("SELECT n FROM t ORDER BY n")]
    assert numbers == list(range(2 * count + 1))


def test_a_virtual_environment_runs(folder):
    shell(f"{sys.executable} -m venv --copies {'' if FULL else '--without-pip'} venv", folder)
    (next(folder.glob("venv/lib/*/site-packages")) / "module.py").write_text("print(__file__)")
    assert shell("venv/bin/python -c 'import module'", folder).startswith(str(folder))


def test_safetensors_loads_weights_through_a_memory_map(shared):
    rng = np.random.default_rng(0)
    tensors = {f"layer.{index}": rng.random((512, 1000), np.float32) for index in range(8)}
    shared.volume.put(shared.prefix + "model.safetensors", safetensors.numpy.save(tensors))
    with safetensors.safe_open(shared.a / "model.safetensors", "numpy") as model:
        for name in reversed(tensors):
            assert np.array_equal(model.get_tensor(name), tensors[name])


@pytest.mark.heavy
@pytest.mark.parametrize("options", [(), ("--write-back",)])
def test_git_pip_npm_and_sqlite_work_in_a_mounted_clone(own_cluster, source, tmp_path, options):
    if shutil.which("npm") is None:
        pytest.fail("this test needs npm")
    (source / "package.json").write_text('{"name": "local", "version": "1.0.0", "main": "i.js"}')
    (source / "i.js").write_text("module.exports = 42")
    npm = f"npm --offline --no-audit --no-fund --no-update-notifier --cache {tmp_path}/npm"
    shell(f"git init -q && git add . && git commit -qm first && {npm} pack", source)
    wheel = make_wheel(tmp_path)
    with Mount(own_cluster, "base", tmp_path / "base", "--write-back", "--create") as base:
        shell(f"git clone -q file://{source} repository", base)
        with own_cluster.connect() as cluster:
            cluster.volume("base").clone("clone")
    use = """git -C repository fsck --strict; git -C repository status -s
    venv/bin/python -c 'import numpy; print(numpy.eye(3).sum())'; node -p 'require("local")'
    venv/bin/python -c 'import sqlite3; print(*sqlite3.connect("db").execute("SELECT * FROM t"))'"""
    with Mount(own_cluster, "clone", tmp_path / "clone", *options) as point:
        shell("echo x > new; git add new; git commit -qm second; git gc -q", point / "repository")
        shell(f"{sys.executable} -m venv venv; venv/bin/pip -q install --no-index {wheel}", point)
        shell(f"echo {{}} > package.json; {npm} install {source}/local-1.0.0.tgz", point)
        with contextlib.closing(sqlite3.connect(point / "db")) as database:
            database.executescript("PRAGMA journal_mode=WAL; CREATE TABLE t AS SELECT 7")
        assert shell(use, point) == "3.0\n42\n(7,)\n"
    with Mount(own_cluster, "clone", tmp_path / "again") as point:
        assert shell(use, point) == "3.0\n42\n(7,)\n"
