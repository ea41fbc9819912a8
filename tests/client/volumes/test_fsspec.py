"""The fsspec file system: fsspec's own abstract suite, what it leaves out, and real libraries."""

import errno
import multiprocessing
import os
import pickle
import subprocess
import sys

import fsspec
import pytest
from fsspec.tests import abstract

from tests.support.patience import PATIENT

pytestmark = pytest.mark.process
LARGE = os.urandom(3_000_000)


@pytest.fixture
def options(flash_cluster):
    local = flash_cluster
    return {"address": local.address, "tenant": local.tenant, "key": local.key, "timeouts": PATIENT}


@pytest.fixture
def fs(options):
    return fsspec.filesystem("holdfast", **options)


class Fixtures(abstract.AbstractFixtures):
    @pytest.fixture
    def fs(self, options):
        return fsspec.filesystem("holdfast", **options)

    @pytest.fixture
    def fs_path(self, client):
        return client.volume("fsspec-abstract", create=True).name


class TestCopy(abstract.AbstractCopyTests, Fixtures):
    test_copy_glob_edge_cases = pytest.mark.full(
        abstract.AbstractCopyTests.test_copy_glob_edge_cases
    )


class TestGet(abstract.AbstractGetTests, Fixtures):
    test_get_glob_edge_cases = pytest.mark.full(abstract.AbstractGetTests.test_get_glob_edge_cases)


class TestPut(abstract.AbstractPutTests, Fixtures):
    test_put_glob_edge_cases = pytest.mark.full(abstract.AbstractPutTests.test_put_glob_edge_cases)


class TestOpen(abstract.AbstractOpenTests, Fixtures):
    pass


class TestPipe(abstract.AbstractPipeTests, Fixtures):
    pass


def test_ranges_and_lines(fs, volume):
    path = f"holdfast://{volume.name}/a b%20#.bin"
    fs.pipe(path, LARGE)
    assert volume.get("a b%20#.bin") == LARGE
    for start, end in [(None, None), (5, 2_000_000), (-7, None), (3, -3), (9, 2), (10**7, None)]:
        assert fs.cat_file(path, start, end) == LARGE[start:end]
    with fs.open(path) as file:
        fs.pipe(path, b"one\ntwo\n")
        file.seek(-10, os.SEEK_END)
        assert file.read(100) == LARGE[-10:]
    with fs.open(path, "a") as file:
        file.write("three")
    with fs.open(path, "r+b") as file:
        file.write(b"O")
    with fs.open(path) as file:
        assert list(file) == [b"One\n", b"two\n", b"three"]


def test_find_agrees_with_walking(fs, volume):
    top = volume.name
    fs.pipe({f"{top}/{path}": b"x" for path in ("a/b/c", "a/b/d", "a/e/f/g", "a-b", "z")})
    fs.makedirs(f"{top}/a/empty")
    volume.symlink("../z", "a/link")
    for path in (top, f"{top}/a", f"{top}/z", f"{top}/a/empty", f"{top}/missing"):
        for withdirs in (False, True):
            assert fs.find(path, withdirs=withdirs) == fs.find(path, 9, withdirs=withdirs)
    assert fs.ls(f"{top}/a/b", detail=False) == [f"{top}/a/b/c", f"{top}/a/b/d"]
    assert top in fs.ls("", detail=False)
    assert fs.size(f"{top}/a/link") == 1
    assert fs.cat(f"{top}/a/b/*") == {f"{top}/a/b/c": b"x", f"{top}/a/b/d": b"x"}
    assert fs.cat([f"{top}/z", f"{top}/y"], on_error="omit") == {f"{top}/z": b"x"}


def test_moving_and_deleting(fs, volume, volume_name):
    top, other = volume.name, volume_name()
    fs.mkdir(other, quota_files=10)
    inode = volume.put("a/b/c", LARGE).inode
    fs.mv(f"{top}/a", f"{top}/d", recursive=True)
    assert volume.stat("d/b/c").inode == inode
    with pytest.raises(OSError, match="overlap"):
        fs.mv(f"{top}/d/b/*", f"{top}/d/b/")
    fs.mv(f"{top}/d", other, recursive=True)
    assert (fs.find(top), fs.cat(f"{other}/d/b/c")) == ([], LARGE)
    with pytest.raises(OSError, match="not empty"):
        fs.rm(f"{other}/d")
    fs.rm(other, recursive=True)
    fs.rmdir(other)
    assert not fs.exists(other)
    fs.mkdir(other)
    assert fs.ls(other) == []


def test_errors_are_those_of_a_file_system(fs, options, client, volume):
    top = volume.name
    volume.put("d/f", b"x")
    volume.snapshot("old")
    volume.update(quota_bytes=10)
    reader = client.keys.create(volumes=[top], actions=["read"]).token
    limited = fsspec.filesystem("holdfast", address=options["address"], key=reader)
    for number, call in [
        (errno.ENOENT, lambda: fs.open(f"{top}/missing")),
        (errno.ENOENT, lambda: fs.rm(f"{top}/missing")),
        (errno.ENOENT, lambda: fs.makedirs("mistyped/a", exist_ok=True)),
        (errno.EEXIST, lambda: fs.mkdir(f"{top}/d")),
        (errno.EISDIR, lambda: fs.cat(f"{top}/d")),
        (errno.EINVAL, lambda: fs.touch(f"{top}/../x")),
        (errno.EDQUOT, lambda: fs.pipe(f"{top}/big", bytes(11))),
        (errno.EPERM, lambda: fs.touch(f"{top}@old/x")),
        (errno.EACCES, lambda: limited.rm(f"{top}/d/f")),
    ]:
        with pytest.raises(type(OSError(number, ""))) as caught:
            call()
        assert caught.value.errno == number
    assert limited.cat(f"{top}@old/d/f") == b"x"
    assert reader not in repr(limited) + str(limited)


def test_a_file_appears_only_when_it_is_complete(fs, volume):
    def fail_within(context):
        with context as file:
            fs.pipe(f"{volume.name}/failed", b"x") if fs._intrans else file.write(b"x")
            raise KeyError

    for context in (lambda: fs.open(f"{volume.name}/failed", "wb"), lambda: fs.transaction):
        with pytest.raises(KeyError):
            fail_within(context())
    with fs.transaction:
        fs.pipe(f"{volume.name}/kept", b"x")
        assert not volume.exists("kept")
    assert [entry.path for entry in volume.list()] == ["kept"]


def test_it_works_after_pickling_and_in_a_forked_worker(fs, volume):
    path = f"{volume.name}/file"
    fs.pipe(path, LARGE)
    assert pickle.loads(pickle.dumps(fs)).size(path) == len(LARGE)  # noqa: S301

    def work():
        fs.pipe(f"{path}.copy", fs.cat(path, end=5) + opened.read()[5:])

    with fs.open(path) as opened:
        worker = multiprocessing.get_context("fork").Process(target=work, daemon=True)
        worker.start()
        worker.join(120)
        assert worker.exitcode == 0
        assert opened.read() == LARGE == volume.get("file.copy")


def test_pandas_and_pyarrow(fs, options, volume):
    import pandas as pd
    import pyarrow as pa
    import pyarrow.dataset as ds

    url = f"holdfast://{volume.name}"
    frame = pd.DataFrame({"part": [n % 3 for n in range(3000)], "value": range(3000)})
    frame.to_parquet(f"{url}/t.parquet", storage_options=options)
    assert pd.read_parquet(f"{url}/t.parquet", storage_options=options).equals(frame)
    frame.to_csv(f"{url}/csv/t.csv.gz", index=False, storage_options=options)
    assert pd.read_csv(f"{url}/csv/t.csv.gz", storage_options=options).equals(frame)
    place = {"format": "parquet", "filesystem": fs}
    for _ in range(2):
        ds.write_dataset(
            pa.Table.from_pandas(frame),
            f"{volume.name}/set",
            partitioning=["part"],
            partitioning_flavor="hive",
            existing_data_behavior="delete_matching",
            **place,
        )
    dataset = ds.dataset(f"{volume.name}/set", partitioning="hive", **place)
    found = dataset.to_table(filter=ds.field("part") == 1)
    assert sorted(found["value"].to_pylist()) == list(range(1, 3000, 3))


def test_importing_holdfast_does_not_import_fsspec():
    program = "import sys, holdfast; sys.exit('fsspec' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", program], timeout=120).returncode == 0


def test_a_download_of_s3_keys_with_dots_stays_in_its_destination(fs, volume, tmp_path):
    volume.objects.put("data/../../outside/file", b"x")
    with pytest.raises((OSError, ValueError)):
        fs.get(f"{volume.name}/data", str(tmp_path / "a/b/c"), recursive=True)
    assert list(tmp_path.rglob("outside")) == []
