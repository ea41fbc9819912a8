"""The installer of outside programs, on a machine that has neither apt nor a conda client."""

import io
import json
import subprocess
import tarfile

import pytest

from ops import program_sources, programs
from ops.program_sources import CondaForge, Extra, MissingProgramError


@pytest.fixture
def path(tmp_path, monkeypatch):
    """The only folder on PATH, on a machine where nothing has been installed."""
    monkeypatch.setattr(program_sources, "FOLDER", tmp_path / "programs")
    monkeypatch.setattr(program_sources, "CHANNEL", (tmp_path / "channel").as_uri())
    monkeypatch.setenv("PATH", str(tmp_path))
    return tmp_path


def publish(channel, name, version):
    """Makes a channel with one package, whose program prints its version."""
    index = {"name": name, "version": version, "build": "0", "build_number": 0, "subdir": "noarch"}
    files = {
        "info/index.json": json.dumps(index),
        "info/files": f"bin/{name}\n",
        f"bin/{name}": f"#!/bin/sh\necho {version}\n",
    }
    package = channel / "noarch" / f"{name}-{version}-0.tar.bz2"
    package.parent.mkdir(parents=True)
    with tarfile.open(package, "w:bz2") as archive:
        for file, text in files.items():
            member = tarfile.TarInfo(file)
            member.size, member.mode = len(text), 0o755
            archive.addfile(member, io.BytesIO(text.encode()))
    package.with_name("repodata.json").write_text(json.dumps({"packages": {package.name: index}}))
    return package


def test_a_package_of_conda_forge_is_installed_without_a_conda_client(path):
    version = programs.PROGRAMS["rclone"][1].version
    publish(path / "channel", "rclone", version)
    assert programs.main(["rclone"]) == 0
    assert subprocess.check_output([programs.find("rclone")], text=True) == f"{version}\n"


def test_every_program_that_cannot_be_installed_is_named_with_the_cause(path, capsys):
    publish(path / "channel", "rclone", "0.1")
    assert programs.main(["rclone", "fio"]) == 1
    fio, rclone = capsys.readouterr().err.splitlines()
    assert "cannot install fio" in fio and "no apt-get" in fio
    assert "cannot install rclone" in rclone and "No candidates were found" in rclone


def test_a_failed_installation_does_not_count_as_installed(path):
    version = programs.PROGRAMS["rclone"][1].version
    publish(path / "channel", "rclone", version).write_bytes(b"cut short")
    assert programs.main(["rclone"]) == 1
    with pytest.raises(MissingProgramError, match=r"python -m ops\.programs rclone"):
        programs.find("rclone")


def test_the_default_tests_need_nothing_of_debian_but_the_optional_programs():
    sources = {name: it for name, (group, it) in programs.PROGRAMS.items() if group == "test"}
    portable = (CondaForge, Extra)
    elsewhere = [name for name, it in sources.items() if not isinstance(it, portable)]
    assert elsewhere == list(programs.OPTIONAL)


def test_an_optional_program_fails_only_when_it_is_asked_for_by_name(path, monkeypatch, capsys):
    monkeypatch.setattr(programs, "PROGRAMS", {"promtool": programs.PROGRAMS["promtool"]})
    assert programs.main(["test"]) == 0
    assert "no apt-get; the tests that need it will be skipped" in capsys.readouterr().err
    assert programs.main(["promtool"]) == 1
