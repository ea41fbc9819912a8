"""A command imports only what it needs, and each one works as the first that a process runs."""

import subprocess
import sys

import pytest

from holdfast_cli.command_table import CommandTable
from tests.support.rounds import full_only

PROGRAM = """
import atexit, sys
atexit.register(lambda: print(*sys.modules, file=sys.stderr))
from holdfast_cli import main
main()
"""


def imported_by(*arguments):
    command = [sys.executable, "-c", PROGRAM, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return set(done.stderr.split())


def test_the_version_needs_no_large_library():
    found = imported_by("--version")
    assert "holdfast" in found
    assert not found & {"numpy", "grpc", "pydantic", "rich", "holdfast_native"}


def test_listing_files_needs_no_daemon_and_no_unrelated_command():
    found = imported_by("ls", "--help")
    assert "holdfast_cli.commands.volumes.files" in found
    assert not found & {"holdfast_metanode", "holdfast_gateways", "holdfast_cli.commands.cluster"}


@pytest.mark.parametrize("name", [*map(full_only, CommandTable())])
def test_a_command_loads_by_itself(name):
    assert "holdfast_cli.commands" in imported_by(name, "--help")
