"""Everything that a release offered is still offered. Additions need no change here.

`released_surface.json` lists what all releases offered, in the notation of `surface.py`. At a
release, `make released-surface` adds the new items to it. Never remove one.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.repository import served_metrics, surface

RELEASED: dict[str, list[str]] = json.loads(
    Path(__file__).with_name("released_surface.json").read_text()
)
CONTRADICTED = {"holdfast_kvstore.Times(7:credential_skew_s)"}
"""Of 0.1.0. The two later releases have `gc_grace_s` at this position, and only one can stay."""


@pytest.mark.parametrize("offered", surface.LISTS)
def test_it_is_still_offered(offered: Callable[[], Iterator[str]]) -> None:
    assert sorted(set(RELEASED[offered.__name__]) - set(offered()) - CONTRADICTED) == []


@pytest.mark.process
def test_metrics_are_still_served(tmp_path: Path) -> None:
    released = set(RELEASED["metrics"])
    assert sorted(released - set(served_metrics.metrics(tmp_path, released))) == []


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
    assert new == []
