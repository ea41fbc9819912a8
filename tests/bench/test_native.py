"""The benchmarks' Rust code compiles, and Python can call all that its stub declares."""

import ast
from array import array

import pytest

from bench import native
from tests.support.source_files import ROOT

pytestmark = [pytest.mark.full, pytest.mark.heavy, pytest.mark.timeout(1800)]


def test_every_name_of_the_stub_exists() -> None:
    stub = ast.parse((ROOT / "bench/native/__init__.pyi").read_text())
    for node in stub.body:
        if isinstance(node, ast.ClassDef | ast.FunctionDef):
            members = {it.name for it in node.body if isinstance(it, ast.FunctionDef)}
            assert members <= set(dir(getattr(native, node.name)))


def test_a_repeated_request_is_a_hit() -> None:
    trace = native.Trace(array("Q", [1, 2, 1, 2]), array("Q", [2, 2]))
    assert trace.engine_hits(8) == trace.lru_hits(8) == 2
