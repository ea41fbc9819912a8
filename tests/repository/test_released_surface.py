"""What the manual of the last release shows is still offered, unless the changelog names its loss.

`released_surface.json` lists it in the notation of `surface.py`. Never edit that file: at a
release, `make released-surface` writes it again. Additions need no change here.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.repository import served_metrics, surface
from tests.repository.losses import announced, unannounced
from tests.support.source_files import ROOT

RELEASED = json.loads(Path(__file__).with_name("released_surface.json").read_text())
ANNOUNCED = announced((ROOT / "CHANGELOG.md").read_text(), RELEASED["version"])
ADVICE = 'restore them, or name them in a table under "Removed" in CHANGELOG.md'


@pytest.mark.parametrize("offered", surface.LISTS)
def test_it_is_still_offered(offered: Callable[[], Iterator[str]]) -> None:
    assert unannounced(set(RELEASED[offered.__name__]) - set(offered()), ANNOUNCED) == [], ADVICE


@pytest.mark.process
def test_metrics_are_still_served(tmp_path: Path) -> None:
    expected = set(unannounced(RELEASED["metrics"], ANNOUNCED))
    assert sorted(expected - set(served_metrics.metrics(tmp_path, expected))) == [], ADVICE


def test_no_released_call_requires_a_new_argument() -> None:
    released = set(RELEASED["names"])
    new = [
        f"{name}({parameter.name})"
        for name, value in surface.public_objects()
        if name in released
        for parameter in surface.parameters_of(value)
        if parameter.default is parameter.empty
        and parameter.kind not in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
        and f"{name}({parameter.name}=)" not in released
    ]
    assert unannounced(new, ANNOUNCED) == [], ADVICE


@pytest.mark.parametrize(
    "module",
    [
        *(f"holdfast.engines.{name}" for name in ("lmcache", "sglang", "vllm", "vllm_tier")),
        *(f"{package}.__main__" for package in ("holdfast_datanode", "holdfast_metanode")),
    ],
)
def test_the_modules_that_engines_and_units_name_exist(module: str) -> None:
    assert find_spec(module)


CHANGELOG = """# Changelog
## 2.0.0
### Engines
| `Space.get` is faster. | |
### Removed names
| Removed | Use |
|---|---|
| `Survival` | `FaultTolerance` |
| `lanes` of `connect` | `connections_per_node` |
| `up --arena-mib` | `up --arena` |
| `readers_cut_total` | |
| `workers.torn_after_s`, of a data node's flash | |
| `Poll.released` and `Admin.Drain` | |
## 1.0.0
### Removed names
| `Space.put` | |
"""


@pytest.mark.parametrize(
    "lost",
    [
        ["holdfast.Survival", "holdfast.Survival.placed", "holdfast.Survival(0:placed)"],
        ["holdfast.connect(lanes=)", "holdfast.connect(lanes?)", "holdfast.connect(3:lanes)"],
        ["holdfast up --arena-mib"],
        ["datanode readers_cut counter"],
        ["holdfast_datanode_readers_cut_total", "holdfast_datanode_readers_cut_total{tenant}"],
        ["datanode workers.torn_after_s"],
        ["Poll.released=3:4", "holdfast.v1.Admin.Drain(DrainRequest):StatusReply"],
    ],
)
def test_the_guard_accepts_a_loss_that_the_changelog_names(lost: list[str]) -> None:
    assert unannounced(lost, announced(CHANGELOG, "1.0.0")) == []


@pytest.mark.parametrize(
    "lost",
    [
        "holdfast.Space.get",  # It is named outside the table of removals.
        "holdfast.Space.put",  # An earlier release has removed it, and it came back.
        "holdfast.FaultTolerance",  # It is the replacement.
        "holdfast up --arena",
        "holdfast init --arena-mib",  # The row is about another command.
        "holdfast.LocalCluster.connect(lanes=)",
        "holdfast.connect(tls=)",
        "holdfast.SurvivalReport",
        "datanode flash",  # It is not in backticks.
        "Poll.holder=9:12",
    ],
)
def test_the_guard_refuses_any_other_loss(lost: str) -> None:
    assert unannounced([lost, "holdfast.Survival"], announced(CHANGELOG, "1.0.0")) == [lost]
