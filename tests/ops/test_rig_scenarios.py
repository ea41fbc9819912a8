"""The soft-RoCE rig finds scenarios by name, hands them what they want, and says how they ended."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from ops.soft_roce.fault import RigError
from ops.soft_roce.scenarios import Handed, Scenario, choose, find_scenarios, run_scenario

SOURCE = """
import a_module_that_is_only_in_the_guest

def scenario_far(remote_cluster): ...
def scenario_near(device, cluster): ...
def scenario_bare(): ...
def something_else(argument): ...
"""
HERE = __name__


def scenario_adds(device: list[int]) -> None:
    device.append(1)


def scenario_fails(device: list[int]) -> None:
    raise ValueError(f"found {device}")


def scenario_answers() -> dict[str, float]:
    return {"answer": 42.0}


@pytest.fixture
def found(tmp_path: Path) -> list[Scenario]:
    (tmp_path / "sample.py").write_text(SOURCE)
    return find_scenarios(tmp_path)


def test_scenarios_are_found_without_importing_them_those_first_that_need_least(
    found: list[Scenario],
) -> None:
    assert [(scenario.name, scenario.guests) for scenario in found] == [
        ("bare", 1),
        ("near", 1),
        ("far", 2),
    ]


def test_a_scenario_that_wants_what_nobody_hands_out_is_refused(tmp_path: Path) -> None:
    (tmp_path / "sample.py").write_text("def scenario_odd(printer): ...\n")
    with pytest.raises(RigError, match=r"scenario_odd in sample.py wants printer"):
        find_scenarios(tmp_path)


def test_two_scenarios_of_one_name_are_refused(tmp_path: Path) -> None:
    for name in ("one", "two"):
        (tmp_path / f"{name}.py").write_text("def scenario_same(): ...\n")
    with pytest.raises(RigError, match=r"two scenarios are called same, one of them in two.py"):
        find_scenarios(tmp_path)


def test_choosing_by_name_and_by_guests(found: list[Scenario]) -> None:
    assert [scenario.name for scenario in choose(found, [], None)] == ["bare", "near", "far"]
    assert [scenario.name for scenario in choose(found, ["far", "bare"], None)] == ["bare", "far"]
    assert [scenario.name for scenario in choose(found, [], 2)] == ["far"]
    with pytest.raises(RigError, match="no scenario nearby: there are bare, near, far"):
        choose(found, ["nearby"], None)
    with pytest.raises(RigError, match="none of the chosen"):
        choose(found, ["far"], 1)


def test_what_scenarios_share_is_made_once_and_taken_down_in_the_end() -> None:
    life: list[str] = []

    @contextlib.contextmanager
    def device() -> Iterator[object]:
        life.append("made")
        yield numbers
        life.append("taken down")

    numbers: list[int] = []
    with Handed({"device": device}) as handed:
        adds = Scenario("adds", HERE, ("device",))
        assert run_scenario(adds, handed).passed
        assert run_scenario(adds, handed).passed
        failed = run_scenario(Scenario("fails", HERE, ("device",)), handed)
        assert life == ["made"]
    assert life == ["made", "taken down"]
    assert not failed.passed
    assert "ValueError: found [1, 1]" in failed.failure


def test_what_cannot_be_made_is_tried_once_and_fails_every_scenario_that_wants_it() -> None:
    tries: list[int] = []

    def device() -> contextlib.AbstractContextManager[object]:
        tries.append(1)
        raise OSError("no such device")

    with Handed({"device": device}) as handed:
        adds = Scenario("adds", HERE, ("device",))
        first, second = run_scenario(adds, handed), run_scenario(adds, handed)
    assert "no such device" in first.failure
    assert "device could not be made" in second.failure
    assert len(tries) == 1


def test_a_scenario_that_answers_no_figures_fails_alone() -> None:
    with Handed({}) as handed:
        assert "AttributeError" in run_scenario(Scenario("answers", HERE, ()), handed).failure
