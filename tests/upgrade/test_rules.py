"""Only the package `upgrade` knows what a feature level means."""

import ast
import json
import re

import pytest

from holdfast_kvstore.upgrade import LEVEL_MIN
from holdfast_metanode.commands.registry import OPERATIONS
from holdfast_metanode.upgrade.rules import LEVEL_MAX, level_of
from holdfast_proto.command_pb2 import Command
from tests.support.source_files import ROOT, files_with_suffix

_SOURCE = ("kvstore", "datanode", "metanode", "client", "gateways", "cli")
_LEVEL = re.compile(r"(.*\.)?_?(feature_)?level(_max|_seen)?")
_CONSTANT = re.compile(r"[1-9]\d*|(\w+\.)?_?([A-Z_]*LEVEL[A-Z_]*)")


def comparisons_in(text):
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Compare):
            sides = [
                ast.unparse(getattr(it, "value", it) if isinstance(it, ast.NamedExpr) else it)
                for it in (node.left, *node.comparators)
            ]
            if any(map(_LEVEL.fullmatch, sides)) and any(map(_CONSTANT.fullmatch, sides)):
                yield ast.unparse(node)


@pytest.mark.parametrize(
    "text", ["view.cluster().level >= 9", "LEVEL_MIN > level", "(it := change.hot.level) == 10"]
)
def test_the_search_finds_a_comparison(text):
    assert list(comparisons_in(text))


def test_no_other_module_compares_a_level_with_a_constant():
    found = [
        f"{path}: {comparison}"
        for path in files_with_suffix(".py")
        if path.parts[0] in _SOURCE and "upgrade" not in (path.parent.name, path.stem)
        for comparison in comparisons_in((ROOT / path).read_text())
    ]
    assert found == []


def test_commands_that_0_4_0_does_not_know_need_a_later_level():
    released = json.loads((ROOT / "tests/repository/released_surface.json").read_text())["rpcs"]
    for name in OPERATIONS:
        is_known = any(it.startswith(f"Command.{name}=") for it in released)
        assert (level_of(Command(**{name: {}})) <= LEVEL_MIN) == is_known, name


@pytest.mark.parametrize(
    "operation",
    [
        {"recovery": {"accept": True}},
        {"recovery": {"is_beside_metadata": True}},
        {"revoke_old_keys": {"stops_triggers": True}},
        {"create_topic": {"request": {"settings": {"function_hold_ms": 1}}}},
        {"update_topic": {"request": {"settings": {"function_hold_ms": 0}}}},
        {"create_topic": {"request": {"settings": {"table_mode": "upsert"}}}},
        {"update_topic": {"request": {"settings": {"table_schema_registry": "http://r"}}}},
        {"update_topic": {"request": {"reparse_table": True}}},
        {"claim_table": {"is_new_writer": True}},
        {"report_table": {"error_rows": 0}},
        {"report_table": {"activity": "busy"}},
    ],
)
def test_arguments_that_0_4_0_would_ignore_need_a_later_level(operation):
    assert level_of(Command(**operation)) == LEVEL_MAX
