"""One cluster for all tests of engines' integrations that do not damage theirs."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import holdfast
from tests.support.engines.advice import Advice
from tests.support.engines.counted_prompts import CountedPrompts
from tests.support.engines.settings import PATIENT, settings_for
from tests.support.shared_cluster import reset


@pytest.fixture(scope="session")
def engine_cluster(daemons) -> Iterator[holdfast.LocalCluster]:
    """Two data nodes that evict nothing, and that a busy machine does not get marked down."""
    layout = holdfast.LocalLayout(data_nodes=2, arena_mib=512, down_after_ms=120_000)
    with holdfast.LocalCluster(layout) as running:
        yield running


@pytest.fixture(scope="module")
def _one_node(daemons) -> Iterator[holdfast.LocalCluster]:
    with holdfast.local(arena_mib=64) as running:
        yield running


@pytest.fixture
def one_node(_one_node: holdfast.LocalCluster) -> holdfast.LocalCluster:
    """A cluster without spaces whose daemons a test may pause or kill. A module shares it."""
    reset(_one_node)
    return _one_node


@pytest.fixture(scope="session")
def reach(engine_cluster: holdfast.LocalCluster) -> dict[str, Any]:
    """Settings by which an integration finds that cluster."""
    return settings_for(engine_cluster)


@pytest.fixture
def advice(monkeypatch: pytest.MonkeyPatch) -> Advice:
    """What the test's integrations touch, prefetch and retain."""
    return Advice(monkeypatch)


@pytest.fixture
def prompts(monkeypatch: pytest.MonkeyPatch) -> CountedPrompts:
    """What the test's integrations count for the hit rate."""
    return CountedPrompts(monkeypatch)


@pytest.fixture
def nowhere(tmp_path: Path) -> dict[str, Any]:
    """Settings that lead to no cluster: nobody listens there."""
    key = tmp_path / "nobody.key"
    key.write_text("hf1.0123456789abcdef.0123456789abcdef")
    return {**PATIENT, "address": "127.0.0.1:9", "tenant": "nobody", "key": f"file:{key}"}
