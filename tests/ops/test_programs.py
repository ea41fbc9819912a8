"""The installer of outside programs, on a machine that lacks a package manager."""

import pytest

from ops import programs


@pytest.fixture
def path(tmp_path, monkeypatch):
    """The only folder on PATH, on a machine where nothing has been installed."""
    monkeypatch.setattr(programs, "FOLDER", tmp_path / "programs")
    monkeypatch.setenv("PATH", str(tmp_path))
    return tmp_path


def script(file, text=""):
    file.write_text(f"#!/bin/sh\n{text}\n")
    file.chmod(0o755)
    return file


def test_every_program_that_cannot_be_installed_is_named_with_the_cause(path, capsys):
    assert programs.main(["rclone", "fio"]) == 1
    fio, rclone = capsys.readouterr().err.splitlines()
    assert "cannot install fio" in fio and "no apt-get" in fio
    assert "cannot install rclone" in rclone and "micromamba" in rclone


def test_without_a_conda_client_the_users_own_copy_is_used(path):
    own = script(path / "rclone")
    assert programs.main(["rclone"]) == 0
    assert programs.find("rclone") == own


def test_a_failed_installation_does_not_count_as_installed(path, capsys):
    script(path / "micromamba", "echo the channel is unreachable >&2; exit 1")
    assert programs.main(["rclone"]) == 1
    assert "the channel is unreachable" in capsys.readouterr().err
    with pytest.raises(programs.MissingProgramError, match=r"python -m ops\.programs rclone"):
        programs.find("rclone")
