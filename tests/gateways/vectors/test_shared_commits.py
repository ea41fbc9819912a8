"""Concurrent writes share a commit, and keep their own outcomes."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial
from threading import Event

import numpy as np
import pytest

import holdfast
from holdfast._vectors import mount, store, writes
from holdfast.local_cluster.waiting import wait_for
from tests.support.s3.clients import WAIT_S, fails
from tests.support.vectors.clients import Index, boto
from tests.support.vectors.datasets import files, keys_of


@pytest.fixture
def books(library, volume, monkeypatch):
    """An index without background work, so that every version is that of a write."""
    monkeypatch.setattr(store.Store, "_schedule", lambda _: None)
    opened = library.vector_index(volume.name, "books", create=True, dimension=2)
    opened.put(["first"], [[1, 0]])
    return opened


@pytest.fixture
def together(monkeypatch):
    """Holds one commit back until the calls have queued, in order. Returns their errors."""
    submit, is_released, queues = writes.WriteQueue.submit, Event(), []

    def held(queue, write, commit):
        def later(batch):
            queues.append(queue)
            assert is_released.wait(WAIT_S)
            commit(batch)

        submit(queue, write, commit if queues else later)

    def run(first, *calls):
        monkeypatch.setattr(writes.WriteQueue, "submit", held)
        with ThreadPoolExecutor(32) as threads:
            futures = []

            def have_arrived():
                return queues and len(queues[0]._waiting) == sum(not it.done() for it in futures)

            for call in (first, *calls):
                futures.append(threads.submit(call))
                wait_for("the call", have_arrived, WAIT_S)
            is_released.set()
        assert futures[0].exception() is None
        return [type(it.exception()) if it.exception() else None for it in futures[1:]]

    return run


def put(index, key, number=1, **metadata):
    return partial(index.put, [key], [[1, number]], [metadata])


def test_one_commit_keeps_the_order_and_leaves_out_bad_calls(books, volume, together):
    before = len(files(volume, "_versions/"))
    errors = together(
        put(books, "held"),
        partial(books.put, ["a", "b", "c"], [[1, 1]] * 3),
        put(books, "a", 2),
        put(books, "a", np.nan),
        partial(books.delete, ["b", "first", "d"]),
        put(books, "d", 3),
    )
    assert errors == [None, None, holdfast.InvalidArgument, None, None]
    stored = {it.key: it.data[1] for it in books.list(with_data=True)}
    assert stored == {"a": 2, "c": 1, "d": 3, "held": 1} and books.count() == 4
    assert len(files(volume, "_versions/")) == before + 2


def test_a_put_beyond_the_quota_fails_alone(books, volume, together):
    volume.update(quota_bytes=volume.info().used_bytes + 100_000)
    large = np.random.default_rng(0).normal(size=(30_000, 2))
    too_much = partial(books.put, map(str, range(len(large))), large)
    errors = together(put(books, "held"), put(books, "a"), too_much, put(books, "b"))
    assert errors == [None, holdfast.QuotaExceeded, None]
    assert keys_of(books.list()) == ["a", "b", "first", "held"]


def test_every_caller_learns_of_an_unknown_outcome(books, together, monkeypatch):
    publish, published = mount.Channel._publish, []

    def unanswered(*arguments):
        published.append(publish(*arguments))
        if len(published) == 2:
            raise holdfast.OutcomeUnknown("no response")
        return published[-1]

    monkeypatch.setattr(mount.Channel, "_publish", unanswered)
    errors = together(put(books, "held"), put(books, "a"), put(books, "b"))
    assert errors in ([holdfast.OutcomeUnknown] * 2, [None] * 2)
    assert keys_of(books.list()) == ["a", "b", "first", "held"]


def test_a_full_queue_refuses_a_write(books, together, monkeypatch):
    monkeypatch.setattr(writes, "_WAITING_MAX", 2)
    assert together(put(books, "held"), put(books, "a"), put(books, "b")) == [None, holdfast.Busy]
    assert keys_of(books.list()) == ["a", "first", "held"]


def test_a_write_that_has_waited_too_long_is_never_committed(books, monkeypatch):
    publish = mount.Channel._publish

    def slow(*arguments):
        with pytest.raises(holdfast.Busy, match="occupied"):
            books.put(["late"], [[1, 1]])
        return publish(*arguments)

    monkeypatch.setattr(books._store._queue, "_wait_s", 0.01)
    with monkeypatch.context() as patched:
        patched.setattr(mount.Channel, "_publish", slow)
        books.put(["held"], [[1, 1]])
    books.put(["next"], [[1, 1]])
    assert keys_of(books.list()) == ["first", "held", "next"]


def test_the_audit_log_names_every_client_of_a_commit(books, volume, library, together):
    def put_for(address):
        with holdfast.on_behalf_of(address):
            books.put([address], [[1, 1]])

    volume.update(audit="writes")
    addresses, before = ["127.0.0.2", "127.0.0.3", "127.0.0.4"], len(files(volume, "_versions/"))
    assert together(put(books, "held"), *(partial(put_for, it) for it in addresses)) == [None] * 3
    assert len(files(volume, "_versions/")) == before + 2 and not files(volume, "_staged/")
    assert {it.claimed_address for it in library.audit.records(volume=volume.name)} >= {*addresses}


@pytest.mark.usefixtures("in_process")
def test_the_gateway_shares_commits_but_no_rights(gateway, books, volume, library, together):
    def denied(call):
        with fails("AccessDeniedException"):
            call()

    keys = [library.keys.create(actions=["read", "list", *more]) for more in (["write"], [])]
    with boto(gateway.url, keys[0]) as one, boto(gateway.url, keys[1]) as other:
        writer, reader = Index(one, volume.name), Index(other, volume.name)
        before = len(files(volume, "_versions/"))
        errors = together(
            partial(writer.put, "held"),
            partial(writer.put, "a"),
            partial(denied, partial(reader.put, "denied")),
            partial(denied, partial(writer.delete_vectors, keys=["first"])),
            partial(writer.put, "b"),
        )
    assert errors == [None] * 4 and len(files(volume, "_versions/")) == before + 2
    assert keys_of(books.list()) == ["a", "b", "first", "held"]
