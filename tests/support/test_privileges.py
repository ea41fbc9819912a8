"""A missing privilege skips a test, except in CI."""

import os
import re
from pathlib import Path

import pytest

from ops import program_sources
from tests.support import privileges

TESTS = Path(__file__).parents[1]
OUTCOMES = (pytest.skip.Exception, pytest.fail.Exception)


@pytest.mark.parametrize(
    ("ci", "outcome"), [("", OUTCOMES[0]), ("false", OUTCOMES[0]), ("true", OUTCOMES[1])]
)
@pytest.mark.parametrize(
    ("require", "argument", "reason"),
    [
        (privileges.require_root, "change owners", "needs root to change owners"),
        (privileges.require_namespaces, "--no-such-option", "`unshare --no-such-option`: .+"),
        (privileges.require_program, "promtool", "promtool is not installed"),
    ],
)
def test_the_reason_is_a_skip_and_in_ci_a_failure(
    monkeypatch, tmp_path, ci, outcome, require, argument, reason
):
    monkeypatch.setenv("CI", ci)
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setattr(program_sources, "_on_path", lambda name: None)
    monkeypatch.setattr(program_sources, "FOLDER", tmp_path)
    with pytest.raises(OUTCOMES, match=reason) as caught:
        require(argument)
    assert caught.type is outcome


def test_only_tests_of_hardware_skip_by_themselves():
    skips = re.compile(r"pytest\.(mark\.)?(importor)?skip(if)?(\(|$)", re.MULTILINE)
    skipping = {it for it in TESTS.rglob("*.py") if skips.search(it.read_text())}
    assert {it.name for it in skipping} == {
        "privileges.py",
        "test_old_kernel.py",
    }
