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
        connection = SimpleNamespace(counters=self.counters, log=logging.getLogger("tests"))
        handle = SimpleNamespace(
            retain=lambda keys, _seconds, lease: self._call("retain", lease, keys),
            release=lambda keys, lease: self._call("release", lease, keys),
        )
        self.leases = leases.KvLeases(connection, lambda _group, keys: [(handle, keys)])

    def take(self, count):
        return [self.calls.get(timeout=WAIT_S) for _ in range(count)]

    def _call(self, name, lease, keys):
        self.calls.put((name, lease, "".join(keys)))
        assert self.responding.wait(WAIT_S)
        return SimpleNamespace(outcome=lambda: SimpleNamespace(reasons={}))


@pytest.fixture
def rig(monkeypatch):
    monkeypatch.setattr(leases, "KEYS_MAX", 32)
    monkeypatch.setattr(leases, "ORDERS_MAX", 8)
    monkeypatch.setattr(leases, "_ROUND_KEYS", 4)
    made = Rig()
    yield made
    made.responding.set()
    made.leases.close()


def test_the_heads_of_all_groups_are_retained_before_any_tail(rig):
    rig.leases.replace("one", 9, {0: "abcdefgh", 1: "ABCD"})
    assert [keys for _, _, keys in rig.take(4)] == ["abcd", "AB", "efgh", "CD"]


def test_the_oldest_lease_is_forgotten_and_then_releases_only_the_given_blocks(rig):
    for lease in ("old", "middle", "new"):
        rig.leases.replace(lease, 9, {0: "ab"})
    rig.leases.replace("old", 0, {0: "a"})
    rig.leases.replace("new", 0, {0: "a"})
    assert rig.take(5)[3:] == [("release", "old", "a"), ("release", "new", "ab")]


def test_a_cluster_that_does_not_respond_blocks_no_caller_and_fills_no_memory(rig):
    rig.responding.clear()
    for number in range(11):
        rig.leases.replace(str(number), 9, {0: "a"})
    assert rig.counters.total("hints_dropped") == 3
    rig.responding.set()
    assert [lease for _, lease, _ in rig.take(8)] == list("01234567")
