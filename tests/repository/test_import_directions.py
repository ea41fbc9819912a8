"""The layers of the design, as import-linter sees them."""

import os
import re
import shutil
import subprocess
import sys
import tomllib
from graphlib import TopologicalSorter
from pathlib import Path

import grimp

from tests.support.source_files import ROOT, files_with_suffix


def test_imports_point_one_way() -> None:
    command = shutil.which(
        "lint-imports", path=f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    )
    assert command is not None, "lint-imports is missing: run `make venv`"
    ended = subprocess.run(
        [command, "--no-logo", "--no-cache"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=240,
        check=False,
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr


def test_every_private_module_is_forbidden_to_engines_and_the_cli() -> None:
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    contracts = settings["tool"]["importlinter"]["contracts"]
    (contract,) = (each for each in contracts if "holdfast_cli" in each.get("source_modules", ()))
    private = {f"holdfast.{path.stem}" for path in (ROOT / "client/holdfast").glob("_[a-z]*")}
    assert private <= set(contract["forbidden_modules"])


def test_no_modules_import_each_other_in_a_circle():
    """Imports for types alone, and those inside functions, count too."""
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    packages = [*settings["tool"]["importlinter"]["root_packages"], "bench", "ops"]
    graph = grimp.build_graph(*packages, cache_dir=None)
    imports = {name: graph.find_modules_directly_imported_by(name) for name in graph.modules}
    assert "holdfast._memory.segments" in imports["holdfast._memory.region"]
    TopologicalSorter({name: found - {name} for name, found in imports.items()}).prepare()


def test_only_the_tests_of_benchmarks_import_them():
    """What both use belongs in `tests/support`. The rig's `speed.py` is a benchmark itself."""
    importers = {
        str(path)
        for path in files_with_suffix(".py")
        if path.parts[0] == "tests"
        and path.parts[1] != "bench"
        and re.search(r"^\s*(from|import) bench\b", (ROOT / path).read_text(), re.MULTILINE)
    }
    assert importers == {"tests/rdma/speed.py"}
