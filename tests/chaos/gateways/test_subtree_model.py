"""The rules for mounts under leases, on small rounds."""

from dataclasses import replace

import pytest

from tests.chaos.gateways.subtree_model import Change, File, Round, View, rule_broken
from tests.chaos.history import Interval

CHANGES = [
    Change("create", "a"),
    Change("fsync", "."),
    Change("append", "a", data=b"1"),
    Change("create", "b"),
    Change("create", "c"),
]
KILLED, PAUSED, LAPSED = "mount", "mount paused", "mount lapsed"


def played(seen, kept, path="other", gap_s=0.01, **fields):
    """Another client sees `seen` of the changes and puts `path`, and `kept` of them remain."""
    times_s = [(gap_s * it, gap_s * it) for it in range(len(CHANGES))]
    result = Round("mount", True, {}, CHANGES, 0, times_s, end_s=10)
    states, result.foreign = result.states(), Change("put", path, data=b"theirs")
    result.seen = View("other", states[seen])
    result.final = [View("volume", result.foreign.applied_to(states[kept]))]
    return replace(result, **fields)


@pytest.mark.parametrize(
    ("case", "cause", "rule"),
    [
        (played(5, 5), "", ""),
        (played(4, 5), "", "hidden_change"),
        (played(4, 5), PAUSED, "hidden_change"),
        (played(4, 5), LAPSED, ""),
        (played(4, 5), "leader", ""),
        (played(4, 5, is_write_back=False), LAPSED, "lost_change"),
        (played(2, 2), KILLED, ""),
        (played(0, 0), KILLED, "lost_change"),
        (played(4, 3), KILLED, "lost_change"),
        (played(2, 2, gap_s=1), KILLED, "lost_change"),
        (played(3, 3, gap_s=1), KILLED, ""),
        (played(2, 3, "b", has_reported_loss=True), LAPSED, ""),
        (played(2, 3, "b"), LAPSED, "unreported_loss"),
        (played(2, 2, "b", has_reported_loss=True), LAPSED, "lost_change"),
        (played(2, 3, has_reported_loss=True), LAPSED, "lost_change"),
        (played(5, 5, has_reported_loss=True), "", "io_error"),
        (played(5, 5, delay_s=8), KILLED, "deadline"),
        (played(5, 5, delay_s=8), "two_away", ""),
    ],
)
def test_only_faults_excuse_missing_changes(case, cause, rule):
    assert rule_broken(case, [Interval(cause, 1, 2)] if cause else []) == rule


def test_an_earlier_kill_excuses_nothing():
    assert rule_broken(played(2, 2), [Interval(KILLED, -5, -1)]) == "hidden_change"


def test_no_fault_excuses_a_gap_or_a_late_overwrite():
    faults = [Interval(KILLED, 1, 2), Interval(LAPSED, 1, 2)]
    gap = View("other", {"a": File(0o644, b""), "c": File(0o644, b"")})
    assert rule_broken(replace(played(2, 2), seen=gap), faults) == "not_a_prefix"
    case = played(2, 5, "b")
    case.final = [View("volume", case.states()[-1])]
    assert rule_broken(case, faults) == "not_a_prefix"


def test_the_mount_must_see_the_other_clients_change():
    case = played(5, 5)
    case.final.append(View("mount", case.seen.tree))
    assert rule_broken(case, []) == "stale_cache"


def test_a_renamed_directory_takes_only_its_own_files_along():
    file = File(0o644, b"1")
    moved = Change("rename", "d", "e").applied_to({"d": None, "d/f": file, "dd": file})
    assert moved == {"e": None, "e/f": file, "dd": file}
