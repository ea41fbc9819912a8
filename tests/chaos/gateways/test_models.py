"""The models of the S3 and mount workloads, on small histories."""

import pytest

from tests.chaos.gateways import file_values
from tests.chaos.gateways.errors import rule_broken
from tests.chaos.gateways.models import (
    ABSENT,
    Edit,
    FileModel,
    Increment,
    ObjectCall,
    is_linearizable,
    lost_increment,
)
from tests.chaos.gateways.process import Failure
from tests.chaos.history import WRONG_BYTES, Interval


def write(value, start_s, outcome="ok", expected=None, lasts_s=0.5):
    return ObjectCall("write", value, start_s, start_s + lasts_s, outcome, expected)


def read(value, start_s):
    return ObjectCall("read", value, start_s, start_s + 0.5)


LEGAL = {
    "overlapping writes in either order": [write(1, 0), write(2, 0.1), read(1, 1)],
    "a read during a write": [write(1, 0, lasts_s=5), read(ABSENT, 1), read(1, 2)],
    "an unknown write that never happens": [write(1, 0, "unknown"), read(ABSENT, 9)],
    "an unknown write that happens late": [write(1, 0, "unknown"), write(2, 1), read(1, 9)],
    "one winner": [write(1, 0, "refused", ABSENT), write(2, 0.1, "ok", ABSENT), read(2, 1)],
    "a refusal because of an unknown write": [write(1, 0, "unknown"), write(2, 1, "refused", 0)],
}
ILLEGAL = {
    "a lost put": [write(1, 0), read(ABSENT, 1)],
    "a stale read": [write(1, 0), write(2, 1), read(1, 2)],
    "a value that comes and goes": [write(1, 0, lasts_s=5), read(1, 1), read(ABSENT, 2)],
    "a deleted value": [write(1, 0), write(ABSENT, 1), read(1, 2)],
    "two creators": [write(1, 0, "ok", ABSENT), write(2, 0.1, "ok", ABSENT)],
    "two swaps of one value": [write(1, 0), write(2, 1, "ok", 1), write(3, 1.1, "ok", 1)],
    "a refusal without a reason": [write(1, 0), write(2, 1, "refused", 1)],
    "a refused write that happens": [write(1, 0), write(2, 1, "refused", ABSENT), read(2, 2)],
    "a write that happens twice": [write(1, 0, "unknown"), read(1, 1), write(2, 2), read(1, 3)],
    "wrong bytes": [write(1, 0), read(WRONG_BYTES, 1)],
}


@pytest.mark.parametrize("name", [*LEGAL, *ILLEGAL])
def test_only_legal_histories_are_linearizable(name):
    assert is_linearizable((LEGAL | ILLEGAL)[name]) == (name in LEGAL)


def test_a_failed_edit_excuses_only_its_own_bytes():
    model = FileModel()
    model.content, model.failed = b"abcd", Edit(2, b"WXYZ")
    assert not any(map(model.problem, (b"abcd", b"abWXYZ", b"abWd", b"abcX\0Z")))
    assert all(map(model.problem, (b"abc", b"\0bcd", b"abWXYZ\0", b"abXd")))
    model.failed = Edit(1)
    assert not model.problem(b"a") and model.problem(b"") and model.problem(b"a\0\0\0")


def test_increments_may_skip_a_count_but_not_repeat_or_lower_one():
    first, third = Increment(1, 0, 1), Increment(3, 2, 3)
    assert lost_increment([first, third, Increment(2, 0, 9)]) is None
    assert lost_increment([first, Increment(1, 0.5, 2)])
    assert lost_increment([first, third, Increment(2, 4, 5)])


def test_a_value_is_recognized_only_whole_and_under_its_name():
    content = file_values.encode("a", 7, 100)
    assert file_values.decode("a", content) == 7
    for name, other in (("b", content), ("a", content[:-1]), ("a", b""), ("a", content + b"\0")):
        assert file_values.decode(name, other) == WRONG_BYTES


@pytest.mark.parametrize(
    ("gateway", "error", "fault", "rule"),
    [
        ("mount-1", "EIO", "leader", "io_error"),
        ("mount-1", "EIO", "kill", "io_error"),
        ("mount-1", "EIO", "two_away", "io_error"),
        ("mount-1", "ENOTCONN", "mount-1", ""),
        ("mount-1", "ENOTCONN", "mount-2", "wrong_error"),
        ("mount-1", "ENOSPC", "full", ""),
        ("mount-1", "no response", "mount-1", "deadline"),
        ("s3-1", "503 ServiceUnavailable", "leader", ""),
        ("s3-1", "403 InvalidAccessKeyId", "leader", "wrong_error"),
        ("s3-1", "507 InsufficientStorage", "kill", "wrong_error"),
    ],
)
def test_a_fault_excuses_only_its_own_errors(gateway, error, fault, rule):
    failure = Failure(101, 102, "a call", error)
    long_ago = [Interval(cause, 0, 5) for cause in ("two_away", "full", gateway)]
    assert rule_broken(gateway, failure, [*long_ago, Interval(fault, 100, 105)]) == rule
