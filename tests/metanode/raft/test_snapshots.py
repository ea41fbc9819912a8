"""Checkpoints and snapshots that come to nothing: they are not repeated at once, and leave nothing.

Hosts as in production, on clocks that are moved by hand; their jobs are done at once.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from holdfast_metanode.raft.requests import MemberChange, Proposal, Received
from holdfast_metanode.store import Checkpoint, LmdbStore
from tests.support.metanode.member import TICK_MS, Member
from tests.support.metanode.memory_store import MemoryStore

TICKS_MAX = 400
LATER_MS = 60_000
SIZE = 64 << 20


class FullStore(MemoryStore):
    """Has no room for a checkpoint until told otherwise."""

    def __init__(self) -> None:
        super().__init__()
        self.tries = 0
        self.has_room = False

    def take_checkpoint(self) -> Checkpoint:
        self.tries += 1
        if not self.has_room:
            raise OSError(errno.ENOSPC, "No space left on device")
        return super().take_checkpoint()


def test_checkpoint_that_failed_is_tried_again_after_a_while() -> None:
    store = FullStore()
    member = Member({}, 1, store, [1], compact_entries=1)
    for tries in (1, 2, 3):
        for _ in range(10):
            member.turn()
        assert store.tries == tries
        member.now_ms += LATER_MS
    store.has_room = True
    member.turn()
    assert store.newest_checkpoint() is not None


@pytest.mark.parametrize(("state_bytes", "checkpoints"), [(0, 21), (400_000, 5), (4 << 20, 1)])
def test_the_checkpoint_interval_grows_with_the_state(state_bytes, checkpoints):
    store = FullStore()
    store.has_room = True
    with store.write() as writer:
        writer.put(b"zballast", bytes(state_bytes))
    member = Member({}, 1, store, [1], compact_entries=10)
    for _ in range(215):
        member.host.submit(Proposal(b"", LATER_MS, lambda _outcome: None))
        member.turn()
    assert store.tries == checkpoints


class Pair:
    """A leader, and a member that enters: its log is empty, so that it needs a snapshot."""

    def __init__(self, folder: Path) -> None:
        self._members: dict[int, Member] = {}
        self._folder = folder / "entering"
        stores = LmdbStore(folder / "leader", SIZE), LmdbStore(self._folder, SIZE)
        self.leader = Member(self._members, 1, stores[0], [1], compact_entries=1_000)
        self.entering = Member(self._members, 2, stores[1], [], compact_entries=1_000)
        self.leader.turn()
        change = MemberChange([("add_learner", 2)], LATER_MS, lambda _outcome: None)
        self.leader.host.submit(change)

    def run_until(self, done: Callable[[], bool]) -> None:
        """Lets time pass for both."""
        for _ in range(TICKS_MAX):
            if done():
                return
            for member in self._members.values():
                member.now_ms += TICK_MS
                member.turn()
        raise AssertionError(f"{TICKS_MAX} ticks were not enough")

    def caught_up(self) -> bool:
        applied = self.entering.host.role_status.applied
        return 1 < applied == self.leader.host.role_status.applied

    def left_over(self) -> list[Path]:
        return list(self._folder.glob("incoming-*"))

    def close(self) -> None:
        for member in self._members.values():
            member.store.close()


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[Pair]:
    made = Pair(tmp_path)
    yield made
    made.close()


def test_snapshot_for_which_there_was_no_room_is_fetched_again(pair: Pair) -> None:
    pair.entering.disk_is_full = True
    with capture_logs() as said:
        pair.run_until(lambda: pair.entering.fetched == 1)
    (told,) = [
        line["error"] for line in said if line["event"] == "failed to fetch the raft snapshot"
    ]
    assert "No space left" in told
    assert pair.left_over() == []
    pair.entering.disk_is_full = False
    pair.run_until(pair.caught_up)
    assert pair.left_over() == []


def test_snapshot_that_is_announced_twice_is_not_kept_beside_the_state(pair: Pair) -> None:
    pair.run_until(pair.caught_up)
    pair.entering.host.submit(Received(pair.entering.snapshots[:1]))
    fetched = pair.entering.fetched
    pair.entering.turn()
    assert pair.entering.fetched == fetched + 1
    pair.entering.turn()
    assert pair.left_over() == []
