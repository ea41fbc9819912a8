"""The wheel holds all of Holdfast, and the source archive all that is needed to build it."""

import os
import subprocess
import sys
import tarfile
import zipfile
from email import message_from_bytes
from pathlib import Path

import pytest

from holdfast_kvstore.version import VERSION
from tests.support.source_files import ROOT, repository_files

PACKAGE_FOLDERS = ("proto", "kvstore", "datanode", "metanode", "client", "gateways", "cli")


def build(target: str, source: Path, folder: Path) -> Path:
    """Builds with the native module that `make` has compiled; returns the file."""
    (native,) = (ROOT / "build" / "wheel").glob("*.whl")
    ended = subprocess.run(
        [sys.executable, "-m", "hatchling", "build", "--target", target, "--directory", folder],
        cwd=source,
        env={**os.environ, "HOLDFAST_NATIVE_WHEEL": str(native)},
        capture_output=True,
        text=True,
    )
    assert ended.returncode == 0, ended.stderr
    (built,) = folder.iterdir()
    return built


@pytest.fixture(scope="module")
def unpacked_source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("source")
    with tarfile.open(build("sdist", ROOT, tmp_path_factory.mktemp("sdist"))) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # From Python 3.11.4.
        archive.extractall(folder)
    (source,) = folder.iterdir()
    return source


@pytest.fixture(scope="module")
def wheel(unpacked_source: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build("wheel", unpacked_source, tmp_path_factory.mktemp("wheel"))


@pytest.fixture(scope="module")
def wheel_names(wheel: Path) -> set[str]:
    with zipfile.ZipFile(wheel) as archive:
        return set(archive.namelist())


def test_the_source_archive_holds_the_native_sources_and_no_build(unpacked_source: Path) -> None:
    files = (path for path in (unpacked_source / "native").rglob("*") if path.is_file())
    assert {path.relative_to(unpacked_source) for path in files} == {
        path for path in repository_files() if path.parts[0] == "native"
    }


def test_the_wheel_holds_the_native_module_and_names_its_platform(
    wheel: Path, wheel_names: set[str]
) -> None:
    names = ("__init__.py", "_native.abi3.so", "_native.pyi", "py.typed")
    assert wheel_names >= {f"holdfast_native/{name}" for name in names}
    assert "-cp311-abi3-" in wheel.name and "linux" in wheel.name


def test_the_wheel_requires_no_package_of_ours(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        metadata = message_from_bytes(archive.read(f"holdfast-{VERSION}.dist-info/METADATA"))
    required = metadata.get_all("Requires-Dist", [])
    assert required and not [line for line in required if line.startswith("holdfast")]


def test_the_wheel_holds_every_module(wheel_names: set[str]) -> None:
    modules = {
        str(Path(*path.parts[1:]))
        for path in repository_files()
        if path.parts[0] in PACKAGE_FOLDERS
        and len(path.parts) > 2
        and path.suffix in (".py", ".pyi", ".typed", ".proto", ".html", ".css", ".js", ".svg")
    }
    assert sorted(modules - wheel_names) == []


def test_the_wheel_holds_the_generated_contracts_and_the_command(wheel_names: set[str]) -> None:
    assert wheel_names >= {
        "holdfast_proto/meta_pb2.py",
        "holdfast_proto/meta_pb2.pyi",
        "holdfast_proto/meta_pb2_grpc.py",
        "holdfast_proto/meta_pb2_grpc.pyi",
        f"holdfast-{VERSION}.dist-info/entry_points.txt",
    }


def test_the_wheel_holds_what_init_copies(wheel_names: set[str]) -> None:
    units = [f"systemd/{unit.name}" for unit in (ROOT / "ops" / "systemd").iterdir()]
    assert wheel_names >= {f"holdfast_cli/deploy/{name}" for name in (*units, "install.sh")}


def test_the_wheel_holds_no_test_and_no_build_file(wheel_names: set[str]) -> None:
    tops = {name.split("/", 1)[0] for name in wheel_names}
    assert {top for top in tops if not top.startswith("holdfast")} == set()
