"""What a data node says about its records after starts, silences and repairs."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from holdfast_datanode.cluster.trust import SyncState, Trust


@dataclass
class Node:
    """A native node with a clock."""

    incarnation: int = 7
    now_s: float = 100.0
    told: tuple[int, int] = (0, 0)

    def set_trust(self, sync: int, lease_ms: int) -> None:
        self.told = (sync, lease_ms)

    def start(self, folder: Path, *, is_new: bool) -> Trust:
        return Trust(self, folder / "recovered", is_new=is_new, monotonic_s=lambda: self.now_s)


def test_a_new_node_is_current_once_it_has_a_lease(tmp_path: Path) -> None:
    node = Node()
    trust = node.start(tmp_path, is_new=True)
    assert node.told == (SyncState.CURRENT, 0)
    trust.renew(node.now_s - 0.5, 2.0, epoch=3)
    assert node.told == (SyncState.CURRENT, 1500)
    trust.end_lease()
    assert node.told == (SyncState.CURRENT, 0)


def test_a_lapse_counts_only_if_the_map_has_changed_meanwhile(tmp_path: Path) -> None:
    node = Node()
    trust = node.start(tmp_path, is_new=True)
    states = []
    for pause_s, epoch in [(0, 3), (1, 4), (10, 4), (10, 5)]:
        node.now_s += pause_s
        trust.renew(node.now_s, 2.0, epoch)
        states.append(node.told[0])
    for epoch in (4, 5):
        trust.note_repaired(epoch)
        states.append(node.told[0])
    current, behind = SyncState.CURRENT, SyncState.BEHIND
    assert states == [current, current, current, behind, behind, current]


def test_a_new_flash_is_recovering_over_restarts_until_it_is_repaired(tmp_path: Path) -> None:
    Node().start(tmp_path, is_new=True)
    node = Node(incarnation=8)
    node.start(tmp_path, is_new=False)
    trust = node.start(tmp_path, is_new=False)
    trust.note_repaired(9)
    assert node.told[0] == SyncState.RECOVERING, "it does not know the newest map yet"
    trust.renew(node.now_s, 2.0, epoch=9)
    trust.note_repaired(9)
    node.start(tmp_path, is_new=False)
    assert node.told[0] == SyncState.BEHIND


def test_a_lapse_does_not_count_if_the_leader_has_seen_the_node_up_throughout(tmp_path):
    node = Node()
    trust = node.start(tmp_path, is_new=True)
    states = []
    for epoch, up_since in [(3, 3), (5, 3), (7, 5), (9, 8)]:
        node.now_s += 10
        trust.renew(node.now_s, 2.0, epoch, up_since)
        states.append(node.told[0])
    assert states == [SyncState.CURRENT] * 3 + [SyncState.BEHIND]
