"""The measurement of a GPU's copies, with the host in the place of a GPU."""

from __future__ import annotations

import sys

import pytest

from bench import gpu_gather
from tests.support.cuda.simulated_cupy import SimulatedCupy


def test_each_length_of_runs_has_a_figure(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "cupy", SimulatedCupy().module)
    found = gpu_gather.measure(pairs=1, sample_bytes=1 << 20, copy_bytes=16 << 20)
    assert [figure.name for figure in found] == [
        "gpu_gather_vs_memcpy_16kib",
        "gpu_gather_vs_memcpy_64kib",
        "gpu_gather_vs_memcpy_256kib",
    ]
    assert all(figure.values[0] > 0 for figure in found)


def test_without_cupy_nothing_is_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "cupy", None)
    assert not gpu_gather.is_possible()
