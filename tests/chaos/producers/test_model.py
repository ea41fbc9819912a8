"""The rules of the producers' run, on small histories."""

import pytest

from tests.chaos.producers.model import Sent, Stored, broken_rules

FIRST, SECOND = Stored("a/0", 0, 0), Stored("a/1", 0, 1)


@pytest.mark.parametrize(
    ("outcome", "stored", "windows", "rules"),
    [
        (0, [FIRST, SECOND], {}, []),
        (-1, [SECOND], {}, ["lost_record"]),
        (7, [FIRST, SECOND], {}, ["lost_record"]),
        (0, [SECOND], {"deletions": [(1.5, 3)]}, []),
        (0, [SECOND], {"deletions": [(0, 0.5), (2.5, 3)]}, ["lost_record"]),
        (0, [SECOND, FIRST], {}, ["reordered"]),
        (0, [FIRST, FIRST, SECOND], {}, ["duplicate_record"]),
        ("POLICY_VIOLATION", [SECOND], {}, ["wrong_error"]),
        ("POLICY_VIOLATION", [SECOND], {"refusals": [(0, 1)]}, []),
    ],
)
def test_the_rules(outcome, stored, windows, rules):
    sent = [Sent("a", 0, 0, 1, 2, outcome), Sent("a", 1, 0, 1, 2, 1)]
    found = broken_rules(sent, stored, **{"deletions": [], "refusals": []} | windows)
    assert [rule for rule, _ in found] == rules
