"""The list of problems that `status`, `doctor`, the console and the metrics show."""

from __future__ import annotations

from holdfast_metanode.cluster.context import Ailment, Problems


def hung(count):
    return [Ailment(f"data node {it}", "disk_hung", f"node {it} hangs") for it in range(count)]


def test_the_text_names_the_first_ailments_and_the_series_are_bounded():
    problems = Problems()
    problems.report_each("sick_node", hung(500), "check them", is_urgent=True)
    [problem] = problems.current()
    assert problem.found == "node 0 hangs; node 1 hangs; node 2 hangs; and 497 more"
    assert (problem.advice, problem.is_urgent) == ("check them", True)
    assert problems.ailments() == [("sick_node", it) for it in hung(100)]


def test_no_ailments_clear_the_check():
    problems = Problems()
    problems.report_each("sick_node", hung(3), "check them")
    assert problems.current()[0].found == "node 0 hangs; node 1 hangs; node 2 hangs"
    problems.report_each("sick_node", [], "check them")
    assert (problems.current(), problems.ailments()) == ([], [])
    assert problems.by_check() == {"sick_node": False}


def test_a_follower_keeps_only_its_own_problems():
    problems = Problems()
    problems.report_each("sick_node", hung(1), "check it")
    problems.report("rebuild", "an hour is left", "wait")
    problems.report("metadata_disk", "the disk is full", "free some space")
    problems.clear_as_follower()
    assert [it.check for it in problems.current()] == ["metadata_disk"]
    assert not problems.ailments()
