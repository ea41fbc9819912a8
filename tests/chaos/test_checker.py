"""The checker on small histories whose verdict is known."""

from __future__ import annotations

from typing import cast

import pytest

from tests.chaos.checker import ACKNOWLEDGED_MIN, check_history, check_progress
from tests.chaos.history import DiskLoss, Kind, Operation, SpaceSpec

SPACE = SpaceSpec("mirror:3", 2)


def history(text: str, space: SpaceSpec = SPACE) -> list[Operation]:
    """Parses `[START-END] KIND STATUS [VALUE]; ...`. The nth call is from n to n + 0.5 s."""
    operations = []
    for number, call in enumerate(text.split(";")):
        words = call.split()
        times = words.pop(0) if words[0][0].isdigit() else f"{number}-{number + 0.5}"
        start_s, end_s = map(float, times.split("-"))
        kind, status = cast(Kind, words[0]), words[1]
        value = int(words[2]) if words[2:] else None
        operations.append(Operation(space.name, "k", kind, "c", start_s, end_s, 5, status, value))
    return operations


def rules(text: str, healed_s: float | None = None) -> set[str]:
    return {it.rule for it in check_history(history(text), [SPACE], healed_s=healed_s)}


@pytest.mark.parametrize(
    "text",
    [
        "get MISS; put STORED 1; get HIT 1; exists HIT; delete HIT; get MISS; put STORED 2",
        "put STORED 1; get UNREACHABLE; exists TIMED_OUT; get BUSY; put FULL 2; get Unavailable",
        "put UNKNOWN 1; get HIT 1; get MISS; get HIT 1",
        "put STORED 1; delete UNKNOWN; get MISS; get HIT 1; put STORED 2; get HIT 2",
        "put STORED 1; delete UNKNOWN; put REFUSED 2",
        "put STORED 1; put REFUSED 2; put PRESENT 1",
        "put UNKNOWN 1; put REFUSED 2",
        "put UNKNOWN 1; put STORED 2; get HIT 2",
        "put STORED 1; delete HIT; put UNKNOWN 1; get HIT 1",
        "0-2 put STORED 1; 1-3 get MISS",
        "0-2 get HIT 1; 1-3 put STORED 1",
        "0-2 delete HIT; 1-3 put STORED 1; 4-5 get MISS",
        "0-2 put STORED 1; 1-3 delete HIT; 4-5 get HIT 1",
        "put STORED 1; 1-3 get MISS; 2-4 delete HIT",
        "put STORED 1; 1-3 delete HIT; 2-4 get HIT 1",
        "0-2 put REFUSED 1; 1-3 put REFUSED 2",
        "0-3 put STORED 1; 0-3 put STORED 2; 1-2 delete HIT; 4-5 get HIT 1",
        "0-5 put STORED 1; 1-2 put STORED 2; 3-4 delete HIT; 6-7 get HIT 1",
        "0-7 get TIMED_OUT",
    ],
)
def test_a_legal_history_passes(text: str) -> None:
    assert rules(text) == set()


@pytest.mark.parametrize(
    ("text", "rule"),
    [
        ("put STORED 1; get MISS", "lost_put"),
        ("put STORED 1; exists MISS", "lost_put"),
        ("put STORED 1; delete UNKNOWN; put PRESENT 1; get MISS", "lost_put"),
        ("put STORED 1; delete HIT; put STORED 2; get MISS", "lost_put"),
        ("put STORED 1; get MISS; delete HIT", "lost_put"),
        ("put UNKNOWN 1; put STORED 2; get HIT 1", "other_value"),
        ("put STORED 1; put UNKNOWN 2; get HIT 2", "other_value"),
        ("put UNKNOWN 1; put STORED 2; delete UNKNOWN; get HIT 1", "other_value"),
        ("put STORED 1; delete HIT; get HIT 1", "deleted_value"),
        ("put STORED 1; delete MISS; exists HIT", "deleted_value"),
        ("put UNKNOWN 1; delete MISS; get HIT 1", "deleted_value"),
        ("put STORED 1; get HIT -1", "wrong_bytes"),
        ("get HIT 1; put STORED 1", "wrong_bytes"),
        ("put STORED 1; put PRESENT 2", "not_refused"),
        ("delete UNKNOWN; put STORED 1; put STORED 2", "not_refused"),
        ("0-2 put STORED 1; 1-3 put STORED 2", "not_refused"),
        ("put REFUSED 1", "wrongly_refused"),
        ("put STORED 1; put REFUSED 2; put REFUSED 1", "wrongly_refused"),
        ("put UNKNOWN 1; delete HIT; put REFUSED 2", "wrongly_refused"),
        ("0-9 delete TIMED_OUT", "deadline"),
    ],
)
def test_a_broken_promise_is_found(text: str, rule: str) -> None:
    assert rules(text) == {rule}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("get BUSY; get HIT 1; exists HIT; delete HIT; get MISS; put STORED 3; get HIT 3", set()),
        ("get HIT 1; get MISS", {"disagreement"}),
        ("get HIT 1; get HIT 2", {"disagreement"}),
        ("exists HIT; get MISS", {"disagreement"}),
        ("get UNREACHABLE; delete HIT; get MISS", {"unusable"}),
        ("get MISS; delete MISS; put BUSY 3; put BUSY 3", {"unusable"}),
    ],
)
def test_a_healed_cluster_agrees_and_serves(text: str, expected: set[str]) -> None:
    assert rules(f"put UNKNOWN 1; put UNKNOWN 2; {text}", healed_s=2) == expected


@pytest.mark.parametrize(
    ("space", "loss", "is_excused"),
    [
        (SpaceSpec("single", 1), DiskLoss(2.6, 2.9), True),
        (SpaceSpec("ec:4+2", 4), DiskLoss(2.6, 2.9), True),
        (SpaceSpec("ec:4+2", 5), DiskLoss(2.6, 2.9), False),
        (SpaceSpec("mirror:2", 2), DiskLoss(2.6, 2.9), False),
        (SpaceSpec("single", 1), DiskLoss(1.6, 1.9), False),
        (SpaceSpec("single", 1), DiskLoss(4, 5), False),
    ],
)
def test_a_destroyed_disk_excuses_only_earlier_writes_without_a_spare(
    space: SpaceSpec, loss: DiskLoss, is_excused: bool
) -> None:
    operations = history("get MISS; get MISS; put STORED 1; get MISS", space)
    assert (check_history(operations, [space], [loss]) == []) == is_excused


def test_a_space_needs_acknowledged_calls_of_each_kind() -> None:
    good = history(";".join(["put STORED 1; get HIT 1; delete HIT"] * ACKNOWLEDGED_MIN))
    bad = history(";".join(["put BUSY 1; get MISS; delete MISS"] * ACKNOWLEDGED_MIN))
    assert check_progress(good, [SPACE]) == []
    assert [it.rule for it in check_progress(bad, [SPACE])] == ["no_progress"]
