"""The import paths of earlier releases lead to the modules that have moved."""

import importlib
import subprocess
import sys

import pytest

from holdfast_kvstore.runtime.moved_modules import MOVED, current_name


@pytest.mark.parametrize("old", [*MOVED, "holdfast.gateways._server.tables.avro"])
def test_an_old_name_is_the_same_module(old):
    module = importlib.import_module(old)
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
