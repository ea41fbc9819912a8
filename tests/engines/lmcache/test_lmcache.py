"""LMCache's interface on a real cluster, without LMCache: what is stored, memory, answers."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from typing import Any

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.engines.lmcache_caller import (
    SIZE,
    WAIT_S,
    Start,
    contents,
    keys,
    overlays,
    pool_of,
    save_known,
    slices,
    starter,
)


@pytest.fixture(scope="module")
def local(engine_cluster: holdfast.LocalCluster) -> holdfast.LocalCluster:
    return engine_cluster


@pytest.fixture
def start(local: holdfast.LocalCluster) -> Iterator[Start]:
    """Starts plugins, each as a server of its own would."""
    with starter(local) as started:
        yield started


@pytest.fixture
def model(request: pytest.FixtureRequest) -> str:
    """A model that no other test uses."""
    return f"org/{request.node.name}"


# ---------------------------------------------------------------------------- what is stored


def test_what_one_server_stores_a_fresh_one_finds_and_loads(start: Start, model: str) -> None:
    names = keys(model, 12)
    stored = save_known(start(), names[:10])
    fresh = start()
    assert fresh.found(names) == [True] * 10 + [False] * 2
    place = bytearray(12 * SIZE)
    assert fresh.load(names, slices(place, 12, SIZE)) == [True] * 10 + [False] * 2
    assert place[: 10 * SIZE] == stored


def test_stores_have_the_positions_of_the_lookup_which_touches_its_hits(start, model, advice):
    server, names = start(), keys(model, 6)
    save_known(server, names[:2])
    assert server.found(names[:5]) == [True] * 2 + [False] * 3
    save_known(server, [names[2], names[4], names[5]])
    assert advice.keys("touch") == [name.encode() for name in names[:2]]
    assert advice.positions() == {names[place].encode(): place for place in (0, 1, 2, 4, 5)}


def test_a_lookup_counts_the_chunks_that_all_shards_have_once(start, model, prompts) -> None:
    server, left, right = start(), keys(model, 6, rank=0), keys(model, 6, rank=1)
    save_known(server, left[:5] + right[:2] + right[3:])
    assert sum(server.found(left + right)) == 10
    assert prompts.counts == [(2, 6)]


def test_a_running_server_finds_what_another_stored_later(start: Start, model: str) -> None:
    one, other = start(), start()
    names = keys(model, 3)
    assert other.found(names) == [False] * 3
    save_known(one, names)
    wait_for("a newer list of spaces", lambda: other.found(names) == [True] * 3, WAIT_S)


def test_objects_of_several_sizes_and_groups_in_one_batch(start: Start, model: str) -> None:
    names = keys(model, 2) + keys(model, 2, group=1)
    sizes = [SIZE, SIZE, 3 * 4096, 3 * 4096]
    data = [bytearray(contents(at, size)) for at, size in enumerate(sizes)]
    assert start().save(names, [memoryview(one) for one in data]) == (True, "")
    fresh = start()
    assert fresh.found(names) == [True] * 4
    places = [bytearray(size) for size in sizes]
    assert fresh.load(names, [memoryview(place) for place in places]) == [True] * 4
    assert places == data


def test_an_object_larger_than_a_block_is_found_whole_or_not_at_all(
    start: Start, model: str, local: holdfast.LocalCluster
) -> None:
    size = 40 << 20
    names = keys(model, 2)
    caller = start()
    data = bytearray(contents(7, size))
    assert caller.save(names[:1], [memoryview(data)]) == (True, "")
    assert caller.found(names) == [True, False]
    place = bytearray(size)
    assert caller.load(names[:1], [memoryview(place)]) == [True]
    assert place == data
    with local.connect() as cluster:
        (name,) = [each for each in cluster.spaces() if f"-{size}." in each and "larger" in each]
        space = cluster.space(name)
        assert space.block_bytes < size
        assert space.delete([f"{names[0]}#1".encode()]).deleted == 1
    assert caller.found(names) == [False, False]
    assert caller.load(names[:1], [memoryview(place)]) == [False]


def test_a_size_that_cannot_be_cut_into_equal_blocks_is_refused(start: Start, model: str) -> None:
    prime = (16 << 20) + 43
    caller = start()
    ok, error = caller.save(keys(model, 1), [memoryview(bytearray(prime))])
    assert not ok
    assert "unfit_size 1" in error


def test_deleted_objects_are_gone(start: Start, model: str) -> None:
    names = keys(model, 3)
    caller = start()
    save_known(caller, names)
    number = caller.plugin.submit_batch_delete(names[:2])
    assert caller.wait(number) == (number, True, "", [True, True])
    assert caller.found(names) == [False, False, True]


def test_objects_that_the_cluster_has_evicted_count_as_deleted(
    start: Start, model: str, local: holdfast.LocalCluster
) -> None:
    names = keys(model, 4)
    caller = start()
    save_known(caller, names[:3])
    with local.connect() as cluster:
        (name,) = [each for each in cluster.spaces() if "cluster_has_evicted" in each]
        assert cluster.space(name).delete([names[0].encode()]).deleted == 1
    number = caller.plugin.submit_batch_delete(names)
    assert caller.wait(number) == (number, True, "", [True] * 4)
    assert caller.found(names) == [False] * 4


def test_more_objects_than_may_wait_are_deleted_some_at_a_time(start: Start, model: str) -> None:
    names = keys(model, 50)
    caller = start(objects_waiting_max=8)
    save_known(caller, names[:8])
    save_known(caller, names[-8:])
    number = caller.plugin.submit_batch_delete(names)
    assert caller.wait(number) == (number, True, "", [True] * 50)
    assert caller.found(names[:8]) + caller.found(names[-8:]) == [False] * 16
    assert caller.plugin.counters.total("objects_refused/too_many_waiting") == 0


@pytest.mark.parametrize(
    "other",
    [
        {"kv_dtype": "float16"},
        {"model_revision": "2"},
        {"layout": "avx512"},
        {"object_format": "next"},
        {"space": "elsewhere"},
    ],
)
def test_whoever_says_that_bytes_differ_shares_nothing(
    start: Start, model: str, other: dict[str, str]
) -> None:
    names = keys(model, 2)
    save_known(start(), names)
    differs = start(**other)
    assert differs.found(names) == [False] * 2
    assert differs.load(names, slices(bytearray(2 * SIZE), 2, SIZE)) == [False] * 2


def test_only_salted_requests_use_the_cluster_if_weights_vary(start: Start, model: str) -> None:
    plain, salted = keys(model, 2), keys(model, 1, salt="adapter-a")
    save_known(start(), plain[:1])
    server = start(weights_vary=True)
    save_known(server, salted)
    assert server.found([plain[0], *salted, *keys(model, 1, salt="b")]) == [False, True, False]
    assert not server.save(plain[1:], [memoryview(bytearray(SIZE))])[0]
    assert server.plugin.counters.total("objects_refused/unsalted") == 2


def test_nothing_is_stored_or_found_once_the_weights_changed(
    start: Start, model: str, tmp_path: Any
) -> None:
    (tmp_path / "model.safetensors").write_bytes(b"one")
    server, names = start(weights=tmp_path), keys(model, 2)
    save_known(server, names[:1])
    (tmp_path / "model.safetensors").write_bytes(b"another")
    assert server.found(names) == [False] * 2
    assert not server.save(names[1:], [memoryview(bytearray(SIZE))])[0]
    (tmp_path / "model.safetensors").write_bytes(b"one")
    assert start(weights=tmp_path).found(names) == [True, False]


def test_weights_count_by_their_contents(start: Start, model: str, tmp_path: Any) -> None:
    for folder, weights in (("a", b"one"), ("b", b"one"), ("c", b"two")):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "model.safetensors").write_bytes(weights)
    names = keys(model, 2)
    save_known(start(weights=tmp_path / "a"), names)
    assert start(weights=tmp_path / "b").found(names) == [True] * 2
    assert start(weights=tmp_path / "c").found(names) == [False] * 2


@pytest.mark.parametrize("other", [{"salt": "user-2"}, {"rank": 0x02000200}, {"group": 1}])
def test_names_that_differ_share_nothing(start: Start, model: str, other: dict[str, Any]) -> None:
    caller = start()
    caller.plugin.shapes.learn(model, 0x02000200, 0, "half the heads", overwrite=True)
    save_known(caller, keys(model, 2))
    assert caller.found(keys(model, 2, **other)) == [False] * 2


@pytest.mark.parametrize(("rank", "shared"), [(0x01000100, True), (0x02010201, False)])
def test_shapes_keep_shards_apart_only_if_there_are_several(
    start: Start, model: str, rank: int, shared: bool
) -> None:
    names = keys(model, 2, rank=rank)
    writer, alike, other = start(), start(), start()
    for caller, shapes in ((writer, "half the heads"), (alike, "half the heads"), (other, "half")):
        caller.plugin.shapes.learn(model, rank, 0, shapes, overwrite=True)
    alike.plugin.shapes.learn(model, rank, 0, "flattened", overwrite=False)
    data, place = save_known(writer, names), bytearray(2 * SIZE)
    assert other.load(names, slices(place, 2, SIZE)) == [shared] * 2
    place = bytearray(2 * SIZE)
    assert alike.load(names, slices(place, 2, SIZE)) == [True] * 2
    assert place == data


def test_one_of_several_shards_is_refused_if_its_shapes_are_unknown(
    start: Start, model: str
) -> None:
    names, caller = keys(model, 2, rank=0x02010201), start()
    assert not caller.save(names, slices(bytearray(2 * SIZE), 2, SIZE))[0]
    assert caller.load(names, slices(bytearray(2 * SIZE), 2, SIZE)) == [False] * 2
    assert caller.plugin.counters.total("objects_refused/unknown_shapes") == 4


def test_the_same_name_in_another_size_is_another_object(start: Start, model: str) -> None:
    names = keys(model, 2)
    caller = start()
    small = save_known(caller, names, SIZE)
    large = save_known(caller, names, 2 * SIZE)
    for nbytes, stored in ((SIZE, small), (2 * SIZE, large)):
        place = bytearray(2 * nbytes)
        assert caller.load(names, slices(place, 2, nbytes)) == [True] * 2
        assert place == stored


# ---------------------------------------------------------------------------- memory


def test_slices_of_a_pool_are_written_in_place_and_nothing_else_is(
    start: Start, model: str
) -> None:
    names = keys(model, 3)
    caller = start()
    pool = bytearray(contents(3, 8 * SIZE))
    offsets = [5 * SIZE + 3, 1, 3 * SIZE]  # neither in order nor aligned
    assert caller.save(names, overlays(pool, offsets, SIZE)) == (True, "")
    there = bytearray(b"\xa5" * len(pool))
    assert caller.load(names, overlays(there, offsets, SIZE)) == [True] * 3
    expected = bytearray(b"\xa5" * len(pool))
    for at in offsets:
        expected[at : at + SIZE] = pool[at : at + SIZE]
    assert there == expected


def test_objects_far_apart_in_a_pool_go_to_their_places(start: Start, model: str) -> None:
    names = keys(model, 5)
    caller = start()
    stored = save_known(caller, names)
    pool = bytearray(96 << 20)
    offsets = [at << 20 for at in (90, 3, 40, 41, 0)]
    assert caller.load(names, overlays(pool, offsets, SIZE)) == [True] * 5
    assert b"".join(pool[at : at + SIZE] for at in offsets) == stored
    assert caller.save(keys(model, 5, group=1), overlays(pool, offsets, SIZE)) == (True, "")


def test_memory_is_let_go_with_the_answer(start: Start, model: str) -> None:
    names = keys(model, 4)
    caller = start()
    data, place = bytearray(contents(4, 4 * SIZE)), bytearray(4 * SIZE)
    assert caller.save(names, slices(data, 4, SIZE)) == (True, "")
    assert caller.load(names, slices(place, 4, SIZE)) == [True] * 4
    for buffer in (data, place):
        buffer.append(0)  # raises BufferError while anybody holds a view


def test_memory_that_does_not_fit_is_refused(start: Start, model: str) -> None:
    names = keys(model, 2)
    caller = start()
    stored = save_known(caller, names)
    assert caller.save(names, [memoryview(stored)[:SIZE], memoryview(stored)[SIZE:]]) == (True, "")
    assert caller.load(names, [memoryview(bytes(SIZE))] * 2) == [False] * 2
    ok, error = caller.save(names, slices(bytearray(SIZE), 1, SIZE))
    assert not ok
    assert "memory_does_not_fit_keys" in error
    gaps = [memoryview(bytearray(2 * SIZE))[::2]] * 2
    ok, error = caller.save(names, gaps)
    assert not ok
    assert "not contiguous" in error


# ---------------------------------------------------------------------------- answers


def test_the_descriptor_is_readable_while_something_waits(start: Start, model: str) -> None:
    caller = start()
    assert not caller.readable()
    numbers = [caller.plugin.submit_batch_exists(keys(model, 2)) for _ in range(5)]
    wait_for("an answer", caller.readable, WAIT_S)
    assert [caller.wait(number)[0] for number in numbers] == numbers
    assert not caller.readable()
    assert caller.plugin.drain_completions() == []


def test_many_threads_submit_at_once(start: Start, model: str) -> None:
    caller = start()
    numbers: list[int] = []
    data = bytearray(contents(5, 8 * SIZE))

    def submit(thread: int) -> None:
        names = keys(model, 8, salt=f"t{thread}")
        views = slices(data, 8, SIZE)
        numbers.append(caller.plugin.submit_batch_set(names, views))
        numbers.append(caller.plugin.submit_batch_exists(names))

    threads = [threading.Thread(target=submit, args=(number,)) for number in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(WAIT_S)
    assert len(set(numbers)) == 16
    assert all(caller.wait(number)[1] for number in numbers)
    for thread_number in range(8):
        assert caller.found(keys(model, 8, salt=f"t{thread_number}")) == [True] * 8


def test_more_than_may_wait_fails_at_once(start: Start, model: str) -> None:
    caller = start(objects_waiting_max=4)
    ok, error = caller.save(keys(model, 5), slices(bytearray(5 * SIZE), 5, SIZE))
    assert not ok
    assert "too_many_waiting 5" in error
    assert caller.plugin.counters.total("objects_refused/too_many_waiting") == 5
    assert caller.save(keys(model, 4), slices(bytearray(4 * SIZE), 4, SIZE)) == (True, "")


def test_more_bytes_than_may_be_under_way_take_their_turn(start: Start, model: str) -> None:
    names = keys(model, 40)
    caller = start(bytes_in_flight_max=SIZE)
    stored = save_known(caller, names)
    place = bytearray(len(stored))
    assert caller.load(names, slices(place, 40, SIZE)) == [True] * 40
    assert place == stored


def test_an_empty_batch_is_answered(start: Start) -> None:
    caller = start()
    assert caller.save([], []) == (True, "")
    assert caller.load([], []) == []
    assert caller.found([]) == []


@pytest.mark.parametrize("places", [(4, 1), (2, 3), (0, 2), (2, 5)])
def test_objects_move_whether_or_not_they_lie_in_the_pool(
    start: Start, model: str, places: tuple[int, int]
) -> None:
    memory = bytearray(stored := contents(3, 6 * SIZE))
    pool = pool_of(memory, SIZE, 4 * SIZE)
    caller = start(pool)
    names, views = keys(model, 2), overlays(memory, [at * SIZE for at in places], SIZE)
    assert caller.save(names, views) == (True, "")
    for at in places:
        memory[at * SIZE : (at + 1) * SIZE] = bytes(SIZE)
    assert caller.load(names, views) == [True, True]
    assert memory == stored
    assert bool(caller.plugin.counters.total("calls_outside_pool")) == bool({0, 5} & {*places})
    caller.plugin.close()
    assert pool.region.closed
