"""Files of a volume, through the public API on real daemons."""

import asyncio
import io
import random
import zipfile
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

import holdfast
from holdfast._volumes import spares
from holdfast._volumes.data import writing
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process
MIB = 1 << 20


def content(size, seed=0):
    return random.Random(seed).randbytes(size)


def paths(volume, prefix="", **options):
    return [entry.path for entry in volume.list(prefix, **options)]


def test_the_main_path(client, volume, volume_name):
    data = content(3 * MIB + 17)
    volume.put("a/b.bin", data, if_absent=True)
    with pytest.raises(holdfast.AlreadyExists, match=r"a/b\.bin"):
        volume.put("a/b.bin", data, if_absent=True)
    assert volume.get("a/b.bin", offset=0, length=None) == data
    assert volume.stat("a/b.bin").size == len(data)
    assert paths(volume, "a/", recursive=True) == ["a/b.bin"]
    volume.rename("a", "c")
    volume.copy("c/b.bin", "d")
    volume.delete("d")
    volume.snapshot("monday")
    clone = volume.clone(volume_name())
    volume.delete("c", recursive=True)
    with pytest.raises(holdfast.NotFound, match=r"c/b\.bin"):
        volume.get("c/b.bin")
    assert client.volume(f"{volume.name}@monday").get("c/b.bin") == clone.get("c/b.bin") == data
    assert volume.redundancy == "ec:2+2"
    assert clone.check().ok


@pytest.mark.parametrize("size", [0, 1, 1024, 1025, 4096, 70_001, MIB - 1, MIB, 2 * MIB + 1])
def test_every_size_and_range_reads_back(volume, size):
    data, ranges = content(size), random.Random(size)
    assert volume.put("f", data).size == size
    assert volume.get("f") == data
    for _ in range(5):
        offset, length = ranges.randrange(size + 2), ranges.randrange(size + 2)
        assert volume.get("f", offset, length) == data[offset : offset + length]


@pytest.mark.parametrize("size", [10, 8 * MIB, 25 * MIB + 5])
def test_a_file_object_is_streamed(volume, size):
    data = content(size)
    volume.put("f", io.BytesIO(data))
    assert volume.get("f") == data


@pytest.mark.parametrize("transport", ["tcp", "shm"])
def test_read_into_fills_regions_and_arrays(flash_cluster, volume, transport):
    data = content(2 * MIB + 100)
    volume.put("f", np.frombuffer(data, np.float32))
    with flash_cluster.connect(transport=transport, timeouts=PATIENT) as other:
        same = other.volume(volume.name)
        with same.allocate(3 * MIB) as region:
            assert same.read_into("f", region) == len(data)
            assert region.memory[: len(data)] == data
            same.put("g", region)
        array = np.ones((2, MIB // 2), np.int16)
        assert same.read_into("g", array, offset=7) == array.nbytes
        assert array.tobytes() == data[7 : 7 + array.nbytes]
        with pytest.raises(holdfast.InvalidArgument, match="do not fit"):
            same.read_into("f", bytearray(5), length=6)
        with pytest.raises(holdfast.InvalidArgument, match="read-only"):
            same.read_into("f", b"12345")


def test_a_sparse_file_of_the_largest_size(volume):
    volume.put("f", b"head")
    volume.write("f", (1 << 40) - 4, b"tail")
    assert volume.get("f", 0, 6) + volume.get("f", (1 << 40) - 6) == b"head\0\0\0\0tail"
    with pytest.raises(holdfast.InvalidArgument, match="1 TiB"):
        volume.append("f", b"!")
    assert volume.check().ok


def test_concurrent_appends_never_overlap(volume):
    volume.put("log", b"")
    records = [f"{number:09}\n".encode() for number in range(150)]
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(lambda record: volume.append("log", record), records))
    assert sorted(volume.get("log").splitlines(keepends=True)) == records


def test_one_of_racing_conditional_puts_wins(volume):
    def race(**condition):
        def attempt(number):
            try:
                return volume.put("f", content(5000, number), **condition) and number
            except (holdfast.AlreadyExists, holdfast.ConditionFailed):
                return None

        with ThreadPoolExecutor(8) as pool:
            (winner,) = [number for number in pool.map(attempt, range(8)) if number is not None]
        assert volume.get("f") == content(5000, winner)

    race(if_absent=True)
    etag = volume.stat("f").etag
    race(if_match=etag)
    with pytest.raises(holdfast.ConditionFailed, match=etag):
        volume.delete("f", if_match=etag)


def test_attributes_and_links(volume):
    volume.put("d/f", b"x", metadata={"größe": "1"}, mode=0o600, uid=7, mtime_ns=5)
    volume.link("d/f", "hard")
    volume.symlink("../d/f", "e/soft")
    volume.append("hard", b"y")
    entry = volume.set_attributes("hard", gid=9)
    assert (entry.metadata, entry.mode, entry.uid, entry.gid) == ({"größe": "1"}, 0o600, 7, 9)
    assert (entry.links, entry.inode) == (2, volume.stat("d/f").inode)
    assert (volume.get("e/soft"), volume.stat("e/soft").target) == (b"xy", "../d/f")
    volume.symlink("loop", "loop")
    volume.symlink("../outside", "escape")
    with pytest.raises(holdfast.InvalidArgument, match="too many symbolic links"):
        volume.get("loop")
    with pytest.raises(holdfast.NotFound, match="no file in the volume"):
        volume.get("escape")
    assert volume.check().ok


@pytest.mark.parametrize(
    ("path", "cause"),
    [
        ("x" * 1025, "too long"),
        ("é" * 513, "1026 bytes"),
        ("a/../b", r"'\.\.'"),
        ("./a", r"'\.'"),
        ("/a", "starts with '/'"),
        ("a\0b", "NUL"),
        ("", "empty"),
        ("a/", "ends with '/'"),
        ("\ud800", "Unicode"),
        (b"a", "must be a str"),
    ],
)
def test_a_bad_path_is_refused(volume, path, cause):
    with pytest.raises(holdfast.InvalidArgument, match=cause):
        volume.put(path, content(2000))
    assert paths(volume) == []


def test_listing_is_in_s3_order_across_pages(volume):
    names = [
        "a",
        "a/b",
        "a-b",
        "a//c",
        "a0",
        "é",
        "z" * 448,
        "z" * 449,
        "z" * 1024,
        "z" * 900 + "/x",
    ]
    volume.batch.put(dict.fromkeys(names, b""))
    found, token = [], None
    while True:
        page = volume.list_page(recursive=True, token=token, limit=2)
        found += [entry.path for entry in page.entries]
        if (token := page.next_token) is None:
            break
    assert found == sorted(names, key=str.encode)
    assert paths(volume, "a") == ["a", "a-b", "a/", "a0"]
    assert paths(volume, "a", recursive=True, start_after="a-b") == ["a//c", "a/b", "a0"]


def test_batch_calls_report_each_file(volume):
    files = {f"d/{number:04}": content(number * 7, number) for number in range(700)}
    assert [entry.size for entry in volume.batch.put(files)] == list(map(len, files.values()))
    assert volume.batch.get(files) == list(files.values())
    first, second = volume.batch.put(
        {"d/0699": content(9000), "new": content(9000)}, if_absent=True, return_exceptions=True
    )
    assert isinstance(first, holdfast.AlreadyExists) and second.size == 9000
    with pytest.raises(holdfast.NotFound, match="missing"):
        volume.batch.delete(["missing", *files])
    assert paths(volume) == ["new"]


def test_a_multipart_upload_from_two_handles(volume):
    upload = volume.create_upload("big", metadata={"a": "b"})
    stale = upload.put_part(5, b"old")
    volume.upload("big", upload.id).put_part(5, b"end")
    upload.put_part(2, content(MIB + 1))
    assert [(u.id, u.path) for u in volume.uploads()] == [(upload.id, "big")]
    assert volume.info().upload_bytes == MIB + 4 and not volume.exists("big")
    with pytest.raises(holdfast.InvalidArgument, match="part 5"):
        upload.complete([2, stale])
    assert upload.complete(upload.parts()).metadata == {"a": "b"}
    assert volume.get("big") == content(MIB + 1) + b"end"
    assert volume.info().upload_bytes == 0
    with pytest.raises(holdfast.NotFound, match="multipart upload"):
        upload.abort()


def test_open_files_behave_like_local_ones(volume):
    with volume.open("a.zip", "wb") as file, zipfile.ZipFile(file, "w") as archive:
        archive.writestr("member", content(100_000))
    with volume.open("a.zip") as file, zipfile.ZipFile(file) as archive:
        assert archive.read("member") == content(100_000)
    for mode in ("x", "a"):
        with volume.open("text", mode) as file:
            file.write("zwölf\n")
    with volume.open("text", "r+b") as file:
        file.seek(-2, io.SEEK_END)
        file.write(b"F")
        file.truncate()
        file.seek(0)
        assert file.read().decode() == "zwölf\nzwölF"
    with pytest.raises(holdfast.AlreadyExists):
        volume.open("text", "xb")


@pytest.mark.parametrize(("mode", "data"), [("wb", b"new"), ("w", "new")])
def test_a_failed_block_leaves_the_old_file(volume, mode, data):
    def fail_while_writing():
        with volume.open("f", mode) as file:
            file.write(data)
            file.flush()
            raise KeyError

    volume.put("f", b"old")
    with pytest.raises(KeyError):
        fail_while_writing()
    assert volume.get("f") == b"old"


def test_the_asyncio_forms(volume):
    async def use():
        await asyncio.gather(*(volume.aio.put(f"{n:02}", content(n * 100, n)) for n in range(30)))
        assert await volume.aio.get("29") == content(2900, 29)
        assert len([entry async for entry in volume.aio.list()]) == 30
        assert len([change async for change in volume.aio.changes(after=10)]) == 20

    asyncio.run(use())


def test_slow_commits_do_not_end_a_run_of_small_puts(in_process, monkeypatch):
    volume, batches, apply = in_process.volume("slow", create=True), [], in_process.apply_batch
    began_s = writing.now_s()
    monkeypatch.setattr(writing, "now_s", lambda: began_s + 0.5 * len(batches))
    monkeypatch.setattr(in_process, "apply_batch", lambda each: batches.append(each) or apply(each))
    for number in range(10):
        volume.put(f"file-{number}", bytes(4096))
    assert len(batches) == 10 + 2


def test_a_run_of_small_puts_takes_one_round_trip_each(in_process, monkeypatch):
    monkeypatch.setattr(spares, "_RUN_S", 3600)
    volume, batches, apply = in_process.volume("run", create=True), [], in_process.apply_batch
    monkeypatch.setattr(in_process, "apply_batch", lambda each: batches.append(each) or apply(each))
    contents = {f"file-{number}": bytes([number]) * 4096 for number in range(20)}
    for path, content in contents.items():
        volume.put(path, content)
    assert len(batches) == len(contents) + 2
    in_process.collect_all()
    assert volume.batch.get(contents) == list(contents.values())
    in_process.check_references()
