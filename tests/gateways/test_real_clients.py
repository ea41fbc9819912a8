"""Clients that we did not write: grpcurl and grpc-go. They need the Go toolchain."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.client.command_runner import run_with
from tests.support.source_files import ROOT

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(1800)]
GRPCURL = "github.com/fullstorydev/grpcurl/cmd/grpcurl@v1.9.3"
GUIDE = (ROOT / "docs/guides/grpc.md").read_text()


@pytest.fixture
def shell(served, tmp_path):
    """Runs a script in a folder that has the contract, with the variables of `holdfast env`."""
    shutil.copy(ROOT / "proto/holdfast_proto/storage.proto", tmp_path)
    tools = tmp_path / "bin"
    environment = os.environ | {
        "HOLDFAST_GRPC": served.gateway_address("grpc"),
        "HOLDFAST_API_KEY": served.key,
        "GOBIN": str(tools),
        "PATH": os.pathsep.join([str(tools), str(Path(sys.executable).parent), os.environ["PATH"]]),
    }

    def run(script):
        command = ["bash", "-euc", script]
        done = subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=1500
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    return run


def block_with(text):
    """Returns the guide's one block of commands that contains `text`."""
    (block,) = (each for each in re.findall(r"```sh\n(.*?)```", GUIDE, re.DOTALL) if text in each)
    return block


def test_grpcurl_runs_the_commands_of_the_guide(served, library, shell):
    if shutil.which("grpcurl") is None:
        shell(f"go install {GRPCURL}")
    assert '"data": "aGVsbG8="' in shell(block_with("Storage/CreateVolume"))
    assert library.volume("demo").get("hello.txt") == b"hello"
    assert json.loads(shell(block_with("-proto storage.proto")))["size"] == "5"
    assert "holdfast.v1.Storage" in shell('grpcurl -plaintext "$HOLDFAST_GRPC" list')
    token = run_with({"HOLDFAST_SECRET": f"file:{served.secret_path}"}, "admin-token").stdout
    admin = f'grpcurl -plaintext -H "authorization: Bearer {token.strip()}" {served.address}'
    assert int(json.loads(shell(f"{admin} holdfast.v1.Admin/Status"))["leader_id"]) == 1


def test_the_go_example_needs_only_the_contract(library, shell, tmp_path):
    shutil.copy(ROOT / "docs/guides/grpc_example.go", tmp_path)
    protoc = 'protoc() { python -m grpc_tools.protoc -I. "$@"; }\n'
    assert shell(protoc + block_with("go run")).split() == ["hello", "AlreadyExists", str(20 << 20)]
    assert library.volume("demo").get("large.bin") == b"x" * (20 << 20)
