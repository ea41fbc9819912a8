"""The rules of the recovery scenario, on small examples."""

import pytest

from holdfast_proto.recovery_pb2 import LostFile
from tests.chaos.recovery.model import Model, compare, named_items, reused

FILE, FROZEN, OTHER = ("data", "a"), ("data@s", "a"), ("data", "b")
FIRST, SECOND = ("log/0", 0), ("log/0", 10**12)
MODEL = Model({"data": {"a": b"new"}, "data@s": {"a": b"old"}}, {FIRST: b"1", SECOND: b"2"})


@pytest.mark.parametrize(
    ("changed", "named", "rules"),
    [
        ({}, set(), []),
        ({FILE: None, FIRST: None}, {FILE, FIRST}, []),
        ({FROZEN: b"new"}, set(), ["wrong_bytes"]),
        ({FILE: b"wrong"}, {FILE}, ["wrong_bytes"]),
        ({OTHER: b""}, set(), ["deleted_file"]),
        ({FILE: None, FROZEN: None}, {FILE}, ["unnamed_loss"]),
        ({}, {FILE}, ["wrongly_named"]),
        ({}, {OTHER}, ["wrongly_named"]),
    ],
)
def test_exactly_the_named_items_may_be_unreadable(changed, named, rules):
    assert [rule for rule, _ in compare(MODEL, MODEL.contents() | changed, named)] == rules


def test_naming_does_not_excuse_an_item_that_has_vanished():
    rules = [rule for rule, _ in compare(MODEL, {FROZEN: b"old", FIRST: b"1"}, {FILE})]
    assert rules == ["lost_file", "lost_record"]


def test_a_run_of_offsets_names_its_records_and_one_without_records_is_noticed():
    def named(first, end):
        return named_items([LostFile(topic="log", first_offset=first, end_offset=end)], MODEL)

    assert named(0, 10**12) == {FIRST}
    assert named(0, 10**12 + 1) == {FIRST, SECOND}
    assert named(5, 7) == {("log/0", 5)}


def test_only_an_identifier_that_the_restore_lost_counts_as_reused():
    kept, lost, new = (("inode", "data", number) for number in range(3))
    assert not list(reused({kept, lost}, {kept}, {kept, new}))
    assert [rule for rule, _ in reused({kept, lost}, {kept}, {kept, lost})] == ["reused_identifier"]
