"""One suite for every implementation of the store's interface."""

from __future__ import annotations

import errno
import os
import random
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

import holdfast_native
from holdfast_kvstore.errors import Corrupt, NotFound
from holdfast_metanode.store import (
    Checkpoint,
    LmdbStore,
    Store,
    write_back,
)
from holdfast_metanode.store.interface import APPLIED
from holdfast_metanode.store.rows import MODULUS, fingerprint
from tests.support.metanode.memory_store import MemoryDisk, MemoryStore
from tests.support.metanode.store_rows import SIZE, get, put

Opener = Callable[[str], Store]


@pytest.fixture(params=["memory", "lmdb", "encrypted"])
def open_store(request: pytest.FixtureRequest, tmp_path: Path) -> Opener:
    """Opens the store of a name; the same name opens the same disk, as after a loss of power."""
    disks: dict[str, MemoryDisk] = {}
    boots = iter(range(1_000))

    def open_memory(name: str) -> Store:
        return MemoryStore(disks.setdefault(name, MemoryDisk()))

    def open_lmdb(name: str) -> Store:
        key = None
        if request.param == "encrypted":
            key = holdfast_native.EncryptionKey(name.encode().ljust(32))
        return LmdbStore(tmp_path / name, SIZE, boot_id=f"boot {next(boots)}", data_key=key)

    return open_memory if request.param == "memory" else open_lmdb


def test_reads_see_commits_and_writers_their_own_changes(open_store: Opener) -> None:
    store = open_store("a")
    with store.write() as writer:
        writer.put(b"k", b"1")
        assert writer.get(b"k") == b"1"
        writer.delete(b"k")
        writer.delete(b"absent")
        assert writer.get(b"k") is None
        writer.put(b"k", b"2")
    assert get(store, "k") == b"2"
    store.close()
    store.close()


def test_exception_undoes_everything(open_store: Opener) -> None:
    store = open_store("a")
    put(store, 1, kept=b"1", gone=b"1")
    with suppress(RuntimeError), store.write() as writer:
        writer.put(b"kept", b"2")
        writer.delete(b"gone")
        writer.put(b"new", b"2")
        raise RuntimeError
    assert [get(store, key) for key in ("kept", "gone", "new")] == [b"1", b"1", None]
    with store.read() as reader:
        assert [key for key, _ in reader.scan(b"")] == [b"gone", b"kept", APPLIED]
    store.close()


def test_scan_is_ordered_and_bounded_by_its_prefix(open_store: Opener) -> None:
    store = open_store("a")
    put(store, 1, a1=b"", a3=b"", a2=b"", b0=b"")
    with store.read() as reader:
        assert [key for key, _ in reader.scan(b"a")] == [b"a1", b"a2", b"a3"]
        assert not list(reader.scan(b"z"))
    store.close()


def test_a_backward_scan_starts_before_its_end(open_store: Opener) -> None:
    store = open_store("a")
    put(store, 1, a1=b"", b1=b"", b2=b"", b3=b"", z1=b"")
    with store.read() as reader:
        assert [key for key, _ in reader.scan_backwards(b"b", b"3")] == [b"b2", b"b1"]
        assert [key for key, _ in reader.scan_backwards(b"z", b"9")] == [b"z1"]
        assert not list(reader.scan_backwards(b"a", b"1"))
    store.close()


def change_at_random(writer, model: dict[bytes, bytes], draw: random.Random) -> None:
    """Makes the same changes to both. It raises KeyError now and then, to have them undone."""
    for _ in range(draw.randrange(12)):
        number, value, action = (
            draw.randrange(200),
            draw.randbytes(draw.randrange(3)),
            draw.random(),
        )
        key = b"same prefix%03d" % number
        if action < 0.2:
            assert writer.put(key, value) == model.get(key)
            model[key] = value
        elif action < 0.6:
            assert writer.delete(key) == model.pop(key, None)
        elif action < 0.8:
            assert writer.get(key) == model.get(key)
        elif action < 0.85:
            assert list(writer.scan(b"same")) == sorted(model.items())
        elif action < 0.92:
            with suppress(KeyError), writer.savepoint():
                change_at_random(writer, changed := dict(model), draw)
                model.clear()
                model |= changed
        elif action > 0.96:
            raise KeyError


def test_a_writer_agrees_with_a_dict_whatever_it_caches(open_store: Opener, monkeypatch) -> None:
    monkeypatch.setattr(write_back, "_CACHED_ROWS_MAX", 30)
    store, model, draw = open_store("a"), {}, random.Random(0)
    for _ in range(500):
        with suppress(KeyError), store.write() as writer:
            assert writer.fingerprint == sum(fingerprint(*row) for row in model.items()) % MODULUS
            change_at_random(writer, changed := dict(model), draw)
            model = changed
        with store.read() as reader:
            assert dict(reader.scan(b"same")) == model
    store.verify()
    store.close()


def test_a_scan_sees_changes_ahead_of_it(open_store: Opener) -> None:
    store = open_store("a")
    put(store, 1, a1=b"old", a2=b"old", a3=b"old")
    with store.write() as writer:
        rows = writer.scan(b"a")
        assert next(rows) == (b"a1", b"old")
        writer.delete(b"a2")
        writer.put(b"a3", b"new")
        assert list(rows) == [(b"a3", b"new")]
    store.close()


def test_only_checkpoints_survive_a_loss_of_power(open_store: Opener) -> None:
    store = open_store("a")
    assert store.newest_checkpoint() is None
    put(store, 5, k=b"old")
    taken = store.take_checkpoint()
    assert (taken.index, taken.term) == (5, 3)
    put(store, 6, k=b"new")
    store.close()
    again = open_store("a")
    assert get(again, "k") == b"old"
    found = again.newest_checkpoint()
    assert found is not None
    assert found.index == 5
    again.close()


def test_checkpoint_travels_and_installs(open_store: Opener) -> None:
    source, target = open_store("source"), open_store("target")
    put(source, 9, k=b"theirs", big=bytes(200_000))
    put(target, 2, k=b"ours", other=b"x")
    sent = source.take_checkpoint()
    pieces = list(source.pieces(sent.index))
    assert sum(map(len, pieces)) == sent.length_bytes
    target.stage(sent, pieces)
    assert get(target, "k") == b"ours"
    with target.read() as reader:
        target.install(sent.index)
        assert reader.get(b"other") in (b"x", None)  # a view that is open stays readable
    assert get(target, "k") == b"theirs"
    assert get(target, "other") is None
    put(target, 10, k=b"later")
    target.close()
    again = open_store("target")
    assert get(again, "k") == b"theirs"
    again.close()
    source.close()


@pytest.mark.parametrize("damage", ["short", "long", "flipped"])
def test_checkpoint_that_did_not_arrive_whole_is_refused(open_store: Opener, damage: str) -> None:
    source, target = open_store("source"), open_store("target")
    put(source, 9, k=b"theirs")
    sent = source.take_checkpoint()
    content = b"".join(source.pieces(sent.index))
    wrong = {
        "short": content[:-1],
        "long": content + b"x",
        "flipped": bytes([content[0] ^ 1]) + content[1:],
    }[damage]
    with pytest.raises(Corrupt, match="is incomplete"):
        target.stage(sent, [wrong])
    with pytest.raises(NotFound):
        target.install(sent.index)
    source.close()
    target.close()


def test_staged_checkpoint_that_is_not_needed_is_discarded(open_store: Opener) -> None:
    source, target = open_store("source"), open_store("target")
    put(source, 9, k=b"theirs")
    sent = source.take_checkpoint()
    target.stage(sent, source.pieces(9))
    target.discard_staged()
    target.discard_staged()
    with pytest.raises(NotFound):
        target.install(9)
    source.close()
    target.close()


def test_unknown_checkpoint_is_not_found(open_store: Opener) -> None:
    store = open_store("a")
    put(store, 4)
    store.take_checkpoint()
    put(store, 8)
    store.take_checkpoint()
    with pytest.raises(NotFound, match="request a newer one"):
        list(store.pieces(4))
    store.close()


@settings(max_examples=40, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(
    st.lists(
        st.tuples(st.binary(min_size=1, max_size=3), st.none() | st.binary(max_size=4)),
        max_size=40,
    )
)
def test_both_hold_the_same(
    tmp_path_factory: pytest.TempPathFactory, changes: list[tuple[bytes, bytes | None]]
) -> None:
    stores: list[Store] = [
        MemoryStore(),
        LmdbStore(tmp_path_factory.mktemp("both"), SIZE, boot_id="b"),
    ]
    contents = []
    for store in stores:
        with store.write() as writer:
            for key, value in changes:
                if value is None:
                    writer.delete(key)
                else:
                    writer.put(key, value)
        with store.read() as reader:
            contents.append((list(reader.scan(b"")), list(reader.scan(b"\x01"))))
        store.close()
    assert contents[0] == contents[1]


def test_crash_in_the_middle_of_an_install(tmp_path: Path) -> None:
    """Whatever a crash leaves: the newest whole checkpoint, or the live state that is ahead."""
    source = LmdbStore(tmp_path / "source", SIZE)
    put(source, 50, k=b"theirs")
    sent = source.take_checkpoint()
    target = LmdbStore(tmp_path / "target", SIZE, boot_id="b")
    put(target, 7, k=b"ours")
    target.stage(sent, source.pieces(50))
    target.close()
    incoming = tmp_path / "target" / "incoming-50"
    kept = tmp_path / "kept"
    incoming.rename(kept)
    (tmp_path / "target" / "incoming-60.partial").mkdir()
    again = LmdbStore(tmp_path / "target", SIZE, boot_id="b")
    assert get(again, "k") == b"ours"  # before the rename nothing has happened
    again.close()
    kept.rename(tmp_path / "target" / "checkpoint-50")
    again = LmdbStore(tmp_path / "target", SIZE, boot_id="b")
    assert get(again, "k") == b"theirs"  # after it the live state is behind and made anew
    assert again.newest_checkpoint() == sent
    again.close()
    source.close()


def test_copies_that_fail_leave_nothing_behind(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They would keep a disk full that had no room for them."""
    source, target = LmdbStore(tmp_path / "source", SIZE), LmdbStore(tmp_path / "target", SIZE)
    put(source, 9, k=b"theirs")
    sent = source.take_checkpoint()
    put(source, 10)
    before = sorted(tmp_path.rglob("*"))

    def fail(descriptor: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "fsync", fail)
    with pytest.raises(OSError, match="No space"):
        source.take_checkpoint()
    with pytest.raises(OSError, match="No space"):
        target.stage(sent, source.pieces(9))
    assert sorted(tmp_path.rglob("*")) == before
    monkeypatch.undo()
    assert source.take_checkpoint().index == 10
    source.close()
    target.close()


def test_checkpoint_that_was_overtaken_by_an_install(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A job takes checkpoints while the writer's thread installs: the newest one must stay."""
    source, target = LmdbStore(tmp_path / "source", SIZE), LmdbStore(tmp_path / "target", SIZE)
    put(source, 50, k=b"theirs")
    sent = source.take_checkpoint()
    put(target, 7, k=b"ours")
    target.stage(sent, source.pieces(50))
    sync = os.fsync

    def install_first(descriptor: int) -> None:
        monkeypatch.setattr(os, "fsync", sync)
        target.install(50)
        sync(descriptor)

    monkeypatch.setattr(os, "fsync", install_first)
    assert target.take_checkpoint() == sent
    assert target.newest_checkpoint() == sent
    assert list(target.pieces(50)) == list(source.pieces(50))
    assert get(target, "k") == b"theirs"
    source.close()
    target.close()


def test_live_state_survives_a_crash_of_the_process(tmp_path: Path) -> None:
    store = LmdbStore(tmp_path, SIZE, boot_id="b")
    put(store, 7, k=b"v")
    store.close()  # syncs nothing, like a kill; test_process_faults kills for real
    again = LmdbStore(tmp_path, SIZE, boot_id="b")
    assert get(again, "k") == b"v"
    again.close()


def test_checkpoint_that_cannot_be_read_says_what_to_do(tmp_path: Path) -> None:
    store = LmdbStore(tmp_path, SIZE, boot_id="b")
    put(store, 7, k=b"v")
    checkpoint: Checkpoint = store.take_checkpoint()
    store.close()
    (tmp_path / f"checkpoint-{checkpoint.index}" / "data.mdb").write_bytes(b"garbage" * 1000)
    with pytest.raises(Corrupt, match="holdfast backup restore"):
        LmdbStore(tmp_path, SIZE, boot_id="after a loss of power")


def test_a_savepoint_undoes_only_its_own_changes(open_store):
    store = open_store("a")
    with store.write() as writer:
        writer.put(b"k1", b"kept")
        with writer.savepoint():
            writer.put(b"k2", b"kept too")
        with suppress(KeyError), writer.savepoint():
            writer.delete(b"k1")
            writer.put(b"k3", b"undone")
            raise KeyError
    with store.read() as reader:
        assert list(reader.scan(b"k")) == [(b"k1", b"kept"), (b"k2", b"kept too")]
        assert list(reader.scan(b"k", b"10")) == [(b"k2", b"kept too")]
    store.close()


def test_readers_that_have_ended_leave_room_for_others(open_store: Opener) -> None:
    """Each connected client has a waiting call, which still refers to its last reader."""
    store, ended = open_store("a"), []
    put(store, 1, key=b"value")
    for _ in range(2_000):
        with store.read() as reader:
            assert reader.get(b"key") == b"value"
        ended.append(reader)
    store.close()


def test_a_store_that_copies_the_changes_of_another_has_its_rows(open_store: Opener, monkeypatch):
    monkeypatch.setattr(write_back, "_CACHED_ROWS_MAX", 30)
    store, follower, model, draw = open_store("a"), open_store("b"), {}, random.Random(1)
    for _ in range(200):
        with suppress(KeyError), store.write() as writer:
            change_at_random(writer, changed := dict(model), draw)
            changes, expected, model = writer.changes(), writer.fingerprint, changed
            with suppress(KeyError), follower.write() as copier:
                copier.copy(dict.fromkeys(changes, b"undone"))
                raise KeyError
            with follower.write() as copier:
                assert all(copier.get(key) != b"undone" for key in changes)
                copier.copy(changes)
                assert copier.fingerprint == expected
                assert {key: copier.get(key) for key in changes} == changes
                assert list(copier.scan(b"same")) == sorted(model.items())
    follower.verify()
    store.close()
    follower.close()
