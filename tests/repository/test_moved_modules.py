"""The import paths of earlier releases lead to the modules that have moved."""

import importlib
import json
import subprocess
import sys
from pathlib import Path

import pytest

from holdfast_kvstore.runtime.moved_modules import MOVED, current_name
from tests.support.source_files import ROOT

HERE = Path(__file__).parent
RELEASED = set(json.loads((HERE / "released_surface.json").read_text())["modules"])
DISSOLVED = set((HERE / "dissolved_modules.txt").read_text().split())
"""Internal modules of the first two releases, whose contents were renamed or split up before the
third. No manual has named them. Add nothing here: give a module that moves an alias."""
DELETED = {
    "holdfast_metanode.commands.files.small_files",
    "holdfast_metanode.commands.small_put_run",
}
"""The state machine's second way to apply a put. Nothing outside it could call them."""


def test_every_released_module_is_found():
    def exists(name):
        path = current_name(name).replace(".", "/")
        return any(ROOT.glob(f"*/{path}.py")) or any(ROOT.glob(f"*/{path}/__init__.py"))

    assert {name for name in RELEASED if not exists(name)} == DISSOLVED | DELETED


def test_an_old_name_is_the_same_module():
    moved = {name for name in RELEASED - DISSOLVED if current_name(name) != name}
    assert "holdfast.cli.app" in moved
    for old in sorted({*moved, *MOVED, "holdfast.gateways._server.tables.avro"}):
        try:
            module = importlib.import_module(old)
        except ModuleNotFoundError as error:  # The alias has led to a module that needs an engine.
            if error.name in ("vllm", "torch"):
                continue
            raise
        assert module is importlib.import_module(current_name(old))
        assert module.__name__ == module.__spec__.name == current_name(old)


def test_a_module_that_never_existed_is_not_found():
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("holdfast.cli.nothing")


@pytest.mark.parametrize(
    "arguments",
    [["-m", "holdfast.cli"], ["-m", "holdfast"], ["-c", "from holdfast.cli import main; main()"]],
)
def test_the_released_entry_points_run(arguments):
    printed = subprocess.check_output([sys.executable, *arguments, "--version"], text=True)
    assert printed.startswith("holdfast ")
