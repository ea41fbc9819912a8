"""Tests run on the lowest gRPC and protobuf that Holdfast accepts, because engines pin old ones."""

import re
import tomllib

import pytest

from tests.support.source_files import ROOT

PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())


def lower_bound(name: str) -> str:
    dependencies = "\n".join(PYPROJECT["project"]["dependencies"])
    (version,) = re.findall(rf"^{name}>=([\d.]+)", dependencies, re.MULTILINE)
    return str(version)


@pytest.mark.parametrize(
    "name", ["grpcio", "grpcio-health-checking", "grpcio-reflection", "protobuf"]
)
def test_the_lock_pins_the_lower_bound(name: str) -> None:
    lock = (ROOT / "requirements.lock").read_text()
    assert re.findall(rf"^{name}==(\S+)", lock, re.MULTILINE) == [lower_bound(name)]


def test_builds_generate_code_for_the_lowest_grpcio() -> None:
    generator = f"grpcio-tools=={lower_bound('grpcio')}"
    assert generator in PYPROJECT["build-system"]["requires"]
    assert generator in PYPROJECT["project"]["optional-dependencies"]["dev"]
