"""The version is defined once. Files that cannot read that definition must repeat it."""

import re
import tomllib

import pytest

from holdfast_kvstore.version import VERSION
from tests.support.client.command_runner import run_with
from tests.support.source_files import ROOT


@pytest.mark.parametrize(
    ("file", "pattern"),
    [
        ("native/Cargo.toml", r'^version = "(.*)"'),
        ("native/Cargo.lock", r'^name = "holdfast-.*\nversion = "(.*)"'),
        ("ops/helm/holdfast/Chart.yaml", r"^(?:version|appVersion): (.*)"),
        ("ops/helm/holdfast/charts/csi/Chart.yaml", r"^(?:version|appVersion): (.*)"),
        ("ops/container/compose.yaml", r"image: holdfast:(.*)"),
        ("ops/container/Containerfile", r"--tag holdfast:(\S*)"),
        ("docs/operations/containers.md", r"--tag holdfast:(\S*)"),
        ("docs/operations/upgrading.md", r"^\| (\S*) \| This release"),
    ],
)
def test_a_file_repeats_the_version(file: str, pattern: str) -> None:
    assert set(re.findall(pattern, (ROOT / file).read_text(), re.MULTILINE)) == {VERSION}


@pytest.mark.parametrize("file", ["pyproject.toml", "native/pyproject.toml"])
def test_a_distribution_has_no_version_of_its_own(file: str) -> None:
    assert "version" in tomllib.loads((ROOT / file).read_text())["project"]["dynamic"]


def test_the_command_prints_the_version() -> None:
    assert run_with({}, "--version").stdout == f"holdfast {VERSION}\n"
