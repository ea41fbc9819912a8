"""Files whose changes in place have left so many extents that those lie in pages."""

import random

import pytest

import holdfast
from holdfast import CopySource, FileRef, FileWrite
from holdfast._volumes import check
from holdfast._volumes.data import compaction
from holdfast_kvstore.objects import extents
from holdfast_kvstore.objects.limits import EXTENTS_MAX, RANGES_MAX
from holdfast_metanode.cluster.scan_results import ScanResult
from holdfast_metanode.commands.files import multipart
from holdfast_metanode.controller.scan.lost_files import LostFiles
from holdfast_metanode.controller.scan.pages import Pages
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace import catalog, extent_tree, reads
from holdfast_metanode.state.sites import differences
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto.recovery_pb2 import ScanSummary
from tests.support.rounds import draw_seed, rounds
from tests.support.volumes.in_process import InProcess

MIB = 1 << 20


def update(volume, path, writes):
    for first in range(0, len(writes), RANGES_MAX):
        volume.posix.update(FileRef(path), writes[first : first + RANGES_MAX]).close()


def scatter(volume, path, count):
    """Makes a file of ranges that lie too far apart for compaction."""
    volume.put(path, b"")
    update(volume, path, [FileWrite(n * MIB, n.to_bytes(4)) for n in range(1, count + 1)])


def layout_of(cluster, path, **options):
    """Returns the extents of an OPEN, which has no range when a released client sends it."""
    volume = cluster.volume("data")._reader.volume_id
    query = ns.ReadOperation(kind=ns.ReadOperation.OPEN, volume=volume, path=path, **options)
    return extents.unpack(cluster.read(query).entry.inode.extents)


@pytest.fixture
def data(in_process):
    return in_process.volume("data", create=True)


@pytest.mark.full
def test_a_preallocated_file_is_filled_in_any_order(in_process, data, monkeypatch):
    monkeypatch.setattr(compaction, "_SPAN_BYTES", 0)  # as if the ranges lay far apart
    generator, count = random.Random(1), 2 * (EXTENTS_MAX + 1000)
    content = bytearray(generator.randbytes(16 * count))
    blocks = [FileWrite(at, content[at : at + 16]) for at in range(0, len(content), 16)]
    scattered, gaps = blocks[::2], blocks[1::2]
    generator.shuffle(scattered)
    generator.shuffle(gaps)
    data.put("image", b"")
    data.truncate("image", len(content))
    update(data, "image", scattered)
    assert len(layout_of(in_process, "image")) == len(scattered)
    assert data.posix.stat(FileRef("image")).hole_bytes == len(content) // 2
    filled = rounds(1000, len(gaps))
    update(data, "image", gaps[50:filled])
    for offset, block, _, _ in gaps[:50]:
        data.write("image", offset, block)
    for offset, _, _, _ in gaps[filled:]:
        content[offset : offset + 16] = bytes(16)
    assert data.get("image") == content
    data.delete("image")
    assert in_process.rows(tables.PAGE_QUEUE), "one command frees only a few pages"
    in_process.collect_all()
    assert in_process.chunks == in_process.rows(tables.EXTENT_PAGES) == {}


def test_an_overwrite_and_a_small_read_touch_little_of_a_long_layout(in_process, data):
    scatter(data, "image", 4000)
    data.snapshot("before")
    before = in_process.rows(tables.EXTENT_PAGES)
    data.write("image", 2000 * MIB + 2, b"new")
    written = in_process.rows(tables.EXTENT_PAGES).keys() - before.keys()
    assert 0 < len(written) <= 4
    wanted = ns.ByteRange(start=2000 * MIB, end=2000 * MIB + 4096)
    assert len(layout_of(in_process, "image", range=wanted)) <= 64
    assert len(layout_of(in_process, "image")) == 4001
    assert data.get("image", 2000 * MIB - 1, 7) == b"\0\0\0new\0"
    assert in_process.volume("data@before").get("image", 2000 * MIB, 4) == (2000).to_bytes(4)


def test_level_8_keeps_extents_in_the_inode_and_its_limit(dict_transfers, monkeypatch):
    cluster = InProcess(level=8)
    data = cluster.volume("data", create=True)
    monkeypatch.setattr(extent_tree, "EXTENTS_MAX", 3000)
    scatter(data, "image", 3000)
    with pytest.raises(holdfast.InvalidArgument, match="the limit is 3000"):
        data.write("image", MIB // 2, b"more")
    assert not cluster.rows(tables.EXTENT_PAGES)
    before = layout_of(cluster, "image")
    cluster.rig.apply(raise_level=records.RaiseLevel(level=9))
    data.write("image", MIB // 2, b"more")
    assert layout_of(cluster, "image")[1:] == before
    monkeypatch.setattr(extent_tree, "PAGED_EXTENTS_MAX", 3001)
    with pytest.raises(holdfast.InvalidArgument, match="the limit is 3001"):
        data.write("image", MIB // 4, b"too much")
    cluster.check_references()


def test_a_writer_merges_sparse_ranges_only_to_stay_below_the_limit(in_process, data, monkeypatch):
    monkeypatch.setattr(compaction, "_SPAN_BYTES", 0)
    monkeypatch.setattr(compaction, "_CROWDED_EXTENTS", 200)
    monkeypatch.setattr(extent_tree, "PAGED_EXTENTS_MAX", 300)
    offsets, expected = random.Random(2).sample(range(2000, 200_000, 100), 900), bytearray(200_000)
    data.put("image", b"")
    data.truncate("image", len(expected))
    for number in range(0, len(offsets), 45):
        group = offsets[number : number + 45]
        update(data, "image", [FileWrite(offset, b"ab") for offset in group[5:]])
        for offset in group[:5]:
            data.write("image", offset, b"ab")
        for offset in group:
            expected[offset : offset + 2] = b"ab"
        assert number >= 180 or len(layout_of(in_process, "image")) == number + 45
    assert data.get("image") == expected


def test_a_mostly_dead_slice_is_freed_without_filling_holes(in_process, data):
    block = random.Random(3).randbytes(4096)
    data.put("image", b"")
    update(data, "image", [FileWrite(n * MIB, block) for n in range(300)])
    first = layout_of(in_process, "image")[0].slice_id
    for number in range(280):
        data.write("image", number * MIB, bytes(4096))
    left = layout_of(in_process, "image")
    assert first not in {extent.slice_id for extent in left}
    assert sum(extent.length for extent in left) == 300 * 4096
    assert data.get("image", 299 * MIB) == block


def test_a_check_verifies_the_references_at_the_end_of_a_long_layout(in_process, data, monkeypatch):
    for module in (check, reads):
        monkeypatch.setattr(module, "EXTENTS_MAX", 100)
    scatter(data, "image", 300)
    data.append("image", b"last")
    assert data.check().ok
    key = tables.SLICES + layout_of(in_process, "image")[-1].slice_id
    with in_process.rig.store.write() as writer:
        writer.delete(key)
    assert "no counted reference" in data.check().problems[0][1]


def test_a_scan_names_the_files_whose_pages_lead_to_a_lost_chunk(in_process, data):
    scatter(data, "image", 100)
    scatter(data, "intact", 100)
    data.write("image", 50 * MIB, b"lost")
    data.snapshot("before")
    data.copy("image", "copy")
    lost, result = {layout_of(in_process, "image")[49].slice_id: 1}, ScanResult(1, ScanSummary())
    data.write("image", 50 * MIB, b"next")
    LostFiles(Pages(in_process.rig.machine, lambda: None), lost, result).run()
    named = {(file.volume, file.path) for file in result.lost}
    assert named == {("data", "copy"), ("data@before", "image")}


@pytest.mark.parametrize("count_max", [300, 299])
def test_a_part_shares_a_range_unless_the_upload_could_not_be_completed(
    in_process, data, monkeypatch, count_max
):
    monkeypatch.setattr(multipart, "EXTENTS_MAX", count_max)
    scatter(data, "image", 300)
    uploads, source = data.objects.uploads, CopySource(data.objects, "image")
    upload = uploads.create("joined").id
    uploads.copy_part(source, 99 * MIB + 1, 2 * MIB + 2, "joined", upload, 1)
    uploads.complete("joined", upload, [(1, "")])
    expected = data.get("image", 99 * MIB + 1, 2 * MIB + 2)
    shared = (
        layout_of(in_process, "joined")[0].slice_id == layout_of(in_process, "image")[0].slice_id
    )
    assert shared == (count_max == 300)
    data.delete("image")
    in_process.collect_all()
    assert data.get("joined") == expected
    in_process.check_references()


def test_a_site_gets_a_layout_instead_of_its_pages(in_process, data):
    def sent():
        with in_process.rig.store.read() as reader:
            layer = catalog.find_volume(reader, in_process.principal.tenant_number, "data").layer
            rows = differences.changed_rows(reader, 0, layer, b"").rows
        return [ns.Inode.FromString(row.value).extents for row in rows if row.key[:1] == b"i"]

    scatter(data, "image", 300)
    assert sent() == [b"", extents.pack(layout_of(in_process, "image"))]


def change(generator, volume, path, content):
    """Makes one random change in place, also to `content`."""
    writes, kept = [], None
    if generator.random() < 0.1:
        kept = generator.randrange(len(content) + 1)
        del content[kept:]
    for _ in range(generator.choice([1, 3, 30])):
        start, length = generator.randrange(20_000), generator.choice([1, 9, 60, 60, 60, 3000])
        if generator.random() < 0.2:
            writes.append(FileWrite(start, None, length - 1))
            content[start : start + length - 1] = bytes(len(content[start : start + length - 1]))
        else:
            writes.append(FileWrite(start, generator.randbytes(length)))
            content += bytes(max(0, start - len(content)))
            content[start : start + length] = writes[-1].data
    volume.posix.update(FileRef(path), writes, kept_bytes=kept).close()


@pytest.mark.parametrize("run", range(rounds(2, 40)))
def test_random_changes_with_copies_versions_and_snapshots(in_process, data, tiny_steps, run):
    print(f"HOLDFAST_SEED={(seed := draw_seed())}")
    generator = random.Random(seed + run)
    if run % 2:
        data.objects.configure(versioning="enabled")
    files, snapshots, versions = {path: bytearray() for path in "abc"}, {}, {}
    data.batch.put(dict.fromkeys(files, b""))
    for step in range(rounds(100, 200)):
        (path, other), choice = generator.sample(list(files), 2), generator.random()
        change(generator, data, path, files[path])
        if choice < 0.15:
            if run % 2:
                versions[other, data.objects.stat(other).version] = bytes(files[other])
            data.copy(path, other)
            files[other] = files[path].copy()
        elif choice < 0.25:
            snapshots[f"s{step}"] = {name: bytes(it) for name, it in files.items()}
            data.snapshot(f"s{step}")
        elif choice < 0.35 and snapshots:
            name = generator.choice(list(snapshots))
            expected = snapshots.pop(name)
            assert in_process.volume(f"data@{name}").batch.get(files) == list(expected.values())
            if choice < 0.28:
                data.rollback(name)
                files, versions = {key: bytearray(it) for key, it in expected.items()}, {}
            data.delete_snapshot(name)
        for _ in range(generator.choice([0, 0, 5])):
            in_process.collect()
        start = generator.randrange(20_000)
        assert data.get(path, start, 500) == files[path][start : start + 500]
        if step % 10 == 0:
            in_process.check_references()
            assert data.batch.get(files) == list(files.values())
    for (path, version), expected in versions.items():
        with data.objects.open(path, version) as file:
            assert file.read() == expected
    assert data.check().ok
    in_process.delete_volume("data", force=True)
    in_process.collect_all()
    assert in_process.chunks == in_process.rows(tables.EXTENT_PAGES) == {}
