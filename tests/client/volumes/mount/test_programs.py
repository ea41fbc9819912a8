"""Programs that we did not write, in a mount."""

import contextlib
import os
import random
import sqlite3
import subprocess
import sys

import numpy as np
import pytest
import safetensors.numpy

from tests.client.volumes.mount.mounts import GIT, WAIT_S, python
from tests.rounds import FULL, rounds

pytestmark = pytest.mark.process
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
        timeout=2 * WAIT_S,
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
