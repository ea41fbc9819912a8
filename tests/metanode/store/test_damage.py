"""Flipped bits in the files of a store, and files of the releases before row checksums."""

from __future__ import annotations

import shutil
import threading
from contextlib import closing, suppress
from pathlib import Path

import lmdb
import pytest

import holdfast_native
from holdfast_kvstore.errors import Corrupt, NotFound
from holdfast_metanode.store import LmdbStore
from holdfast_metanode.store.copies import Copies, Form, describe, sha256_of
from holdfast_metanode.store.interface import APPLIED
from holdfast_metanode.upgrade.folder import add_checksums
from holdfast_proto import command_pb2 as records
from tests.support.metanode.store_damage import flip
from tests.support.metanode.store_rows import SIZE, get, put

ROWS = {f"key{number:04}": f"value{number:04}".encode() * 8 for number in range(400)}
KEY = holdfast_native.EncryptionKey(bytes(32))
PAGE_BYTES = 4096
BRANCH_FLAG = 1


def file_of(folder: Path, kind: str) -> Path:
    (found,) = folder.glob(f"{kind}-*/data.mdb")
    return found


def filled(folder: Path, data_key=None) -> LmdbStore:
    store = LmdbStore(folder, SIZE, "boot", data_key)
    put(store, 7, **ROWS)
    store.take_checkpoint()
    return store


@pytest.mark.parametrize(
    ("text", "data_key"), [(b"value0200", None), (b"key0200", None), (b"key0200", KEY)]
)
def test_a_damaged_row_is_neither_served_nor_absent_nor_copied(tmp_path, text, data_key):
    with closing(filled(tmp_path, data_key)) as store:
        flip(file_of(tmp_path, "live"), text)
        assert get(store, "key0001") == ROWS["key0001"]
        with pytest.raises(Corrupt):
            store.take_checkpoint()
        for read in (
            lambda reader: reader.get(b"key0200"),
            lambda reader: list(reader.scan(b"key0200")),
            lambda reader: list(reader.scan(b"key02")),
            lambda reader: list(reader.scan_backwards(b"key02", b"01")),
        ):
            with store.read() as reader, pytest.raises(Corrupt, match="backup restore"):
                read(reader)
        with pytest.raises(Corrupt), store.write() as writer, suppress(Corrupt):
            writer.delete(b"key0200")
    with closing(LmdbStore(tmp_path, SIZE, "boot", data_key)) as store:
        assert "live state" in store.repaired
        assert get(store, "key0200") == ROWS["key0200"]


def test_a_damaged_branch_page_hides_no_row(tmp_path):
    with closing(filled(tmp_path)) as store:
        path = file_of(tmp_path, "live")
        content = path.read_bytes()
        pages = range(2 * PAGE_BYTES, len(content), PAGE_BYTES)
        (branch_at,) = (at for at in pages if content[at + 10] == BRANCH_FLAG)
        key_at = content.index(b"key0", branch_at)
        separator = content[key_at : key_at + 7].decode()
        with path.open("r+b") as file:
            file.seek(key_at + 6)
            file.write(bytes([content[key_at + 6] ^ 0x40]))
        with pytest.raises(Corrupt, match="out of order"):
            get(store, separator)


def test_verify_finds_a_row_that_a_page_has_lost(tmp_path):
    with closing(filled(tmp_path)) as store:
        store.verify()
        path = file_of(tmp_path, "live")
        content = path.read_bytes()
        count_at = content.index(b"value0200") // PAGE_BYTES * PAGE_BYTES + 12
        with path.open("r+b") as file:
            file.seek(count_at)
            file.write(bytes([content[count_at] - 2]))
        with pytest.raises(Corrupt, match="missing"):
            store.verify()


@pytest.mark.parametrize("offset", [10, 13, 17, 19])
def test_a_damaged_page_header_is_repaired_at_the_start(tmp_path, offset):
    filled(tmp_path).close()
    path = file_of(tmp_path, "live")
    content = bytearray(path.read_bytes())
    content[content.index(b"value0200") // PAGE_BYTES * PAGE_BYTES + offset] ^= 0x02
    path.write_bytes(content)
    with closing(LmdbStore(tmp_path, SIZE, "boot")) as store:
        assert store.repaired
        assert {key: get(store, key) for key in ROWS} == ROWS


def test_a_page_that_only_a_write_would_trip_over_is_not_copied(tmp_path):
    with closing(filled(tmp_path)) as store:
        intact = store.newest_checkpoint()
        path = file_of(tmp_path, "live")
        content = path.read_bytes()
        free_end_at = content.index(b"value0200") // PAGE_BYTES * PAGE_BYTES + 14
        with path.open("r+b") as file:
            file.seek(free_end_at)
            file.write(bytes([content[free_end_at] - 2]))
        (tmp_path / "copy").mkdir()
        assert store.export(tmp_path / "copy") == intact


def test_a_store_that_was_not_closed_keeps_its_last_commit(tmp_path):
    with closing(filled(tmp_path / "running")) as store:
        put(store, 8, late=b"kept")
        shutil.copytree(tmp_path / "running", tmp_path / "killed")
    with closing(LmdbStore(tmp_path / "killed", SIZE, "boot")) as store:
        put(store, 9, later=b"added")
        assert (get(store, "late"), store.repaired) == (b"kept", "")
        store.verify()


def test_a_damaged_checkpoint_is_not_sent_and_is_replaced(tmp_path):
    with closing(filled(tmp_path)) as store:
        flip(file_of(tmp_path, "checkpoint"), b"value0200")
        with pytest.raises(Corrupt):
            list(store.pieces(7))
        with pytest.raises(NotFound):
            store.pieces(7)
        store.take_checkpoint()
    with closing(LmdbStore(tmp_path, SIZE, "next boot")) as store:
        assert get(store, "key0200") == ROWS["key0200"]


def test_the_last_copy_serves_its_intact_rows_only_if_asked_to(tmp_path):
    filled(tmp_path).close()
    flip(file_of(tmp_path, "checkpoint"), b"value0200")
    with pytest.raises(Corrupt, match="backup restore"):
        LmdbStore(tmp_path, SIZE, "next boot")
    with closing(LmdbStore(tmp_path, SIZE, "next boot", tolerates_damage=True)) as store:
        assert get(store, "key0201") == ROWS["key0201"]
        for refused in (lambda: get(store, "key0200"), store.take_checkpoint, store.verify):
            with pytest.raises(Corrupt):
                refused()


@pytest.mark.parametrize("data_key", [None, KEY])
def test_checkpoints_of_earlier_releases_are_received_and_opened(tmp_path, data_key):
    with closing(filled(tmp_path / "new", data_key)) as store:
        put(store, 8)
        store.take_checkpoint()
        with store.write() as writer:
            fingerprint = writer.fingerprint
    old, secret = tmp_path / "state", data_key.secret if data_key else b""
    (path := old / "checkpoint-8").mkdir(parents=True)
    source = tmp_path / "new" / "checkpoint-8"
    Copies(SIZE, threading.Event()).rewrite(source, Form(secret), path, Form(secret, False))
    with closing(LmdbStore(tmp_path / "other", SIZE)) as other:
        other.stage(
            describe(path, secret, sha256_of(path, secret))[0], [(path / "data.mdb").read_bytes()]
        )
        other.install(8)
        with other.write() as writer:
            assert writer.fingerprint == fingerprint
    with lmdb.open(str(old / "checkpoint-8"), readonly=True, lock=False) as it, it.begin() as raw:
        found = dict(raw.cursor())
    assert records.AppliedRecord.FromString(found.pop(APPLIED)).index == 8
    opened = {
        key.decode(): KEY.open(key, value) if data_key else value for key, value in found.items()
    }
    assert opened == ROWS

    shutil.copytree(old / "checkpoint-8", old / "live-1")
    (old / "live-1" / "BOOT").write_text("boot")
    shutil.copytree(old / "checkpoint-8", old / "copy-interrupted.partial")
    for _ in range(2):
        add_checksums(old, SIZE, data_key)
        (path / "SHA256").unlink()  # As after a crash before the last step.
    add_checksums(old, SIZE, data_key)
    with closing(LmdbStore(old, SIZE, "boot", data_key)) as store:
        assert {key: get(store, key) for key in ROWS} == ROWS
        assert not store.repaired
        store.verify()
    assert sorted(path.name for path in old.iterdir()) == ["checkpoint-8", "live-2"]


def test_the_fingerprint_ignores_only_the_order_of_a_map(tmp_path):
    first, second = (records.Failure(details={key: "v"}).SerializeToString() for key in "ab")
    found = []
    with closing(LmdbStore(tmp_path, SIZE)) as store, store.write() as writer:
        for value in (first + second, second + first, first + first):
            writer.put(b"row", value)
            with suppress(KeyError), writer.savepoint():
                writer.put(b"undone", value)
                raise KeyError
            found.append(writer.fingerprint)
    assert found[0] == found[1] != found[2]
