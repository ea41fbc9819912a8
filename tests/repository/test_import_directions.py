"""The layers of the design, as import-linter sees them."""

import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

from tests.support.source_files import ROOT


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
