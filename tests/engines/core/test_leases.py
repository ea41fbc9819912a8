"""The order and the bounds of retentions, with handles that only record their calls."""

import logging
from queue import SimpleQueue
from threading import Event
from types import SimpleNamespace

import pytest

from holdfast.engines._core import leases
from holdfast.engines._core.counters import Counters

WAIT_S = 30.0


class Rig:
    """Leases whose groups each have one space."""

    def __init__(self):
        self.calls, self.counters, self.responding = SimpleQueue(), Counters(), Event()
        self.responding.set()
        self.reasons = {}
        connection = SimpleNamespace(counters=self.counters, log=logging.getLogger("tests"))
        handle = SimpleNamespace(
            retain=lambda keys, _seconds, lease: self._call("retain", lease, keys),
            release_all=lambda lease: self._call("release", lease, ""),
        )
        self.leases = leases.KvLeases(
            connection, lambda _group, keys: [(handle, keys)], lambda: [handle] * 2
        )

    def take(self, count):
        return [self.calls.get(timeout=WAIT_S) for _ in range(count)]

    def _call(self, name, lease, keys):
        self.calls.put((name, lease, "".join(keys)))
        assert self.responding.wait(WAIT_S)
        return SimpleNamespace(outcome=lambda: SimpleNamespace(reasons=self.reasons))


@pytest.fixture
def rig(monkeypatch):
    monkeypatch.setattr(leases, "ORDERS_MAX", 8)
    monkeypatch.setattr(leases, "_ROUND_KEYS", 4)
    made = Rig()
    yield made
    made.responding.set()
    made.leases.close()


def test_the_heads_of_all_groups_are_retained_before_any_tail(rig):
    rig.leases.retain("one", 9, {0: "abcdefgh", 1: "ABCD"})
    assert [keys for _, _, keys in rig.take(4)] == ["abcd", "AB", "efgh", "CD"]


def test_a_release_goes_to_every_space_whatever_this_engine_has_retained(rig):
    rig.leases.retain("elsewhere", 0, {0: "a"})
    assert rig.take(2) == [("release", "elsewhere", "")] * 2


def test_the_limit_is_logged_once_and_without_the_id(rig, caplog):
    rig.reasons["retention_limit"] = 1
    for _ in range(3):
        rig.leases.retain("unguessable", 9, {0: "a"})
    rig.take(3)
    (message,) = caplog.messages
    assert "retained only in part" in message and "unguessable" not in message


def test_a_cluster_that_does_not_respond_blocks_no_caller_and_fills_no_memory(rig):
    rig.responding.clear()
    for number in range(11):
        rig.leases.retain(str(number), 9, {0: "a"})
    assert rig.counters.total("hints_dropped") == 3
    rig.responding.set()
    assert [lease for _, lease, _ in rig.take(8)] == list("01234567")
