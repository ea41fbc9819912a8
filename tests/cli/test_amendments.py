"""What operators change in a running cluster: a tenant's limit, the key that signs tickets."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from typer.testing import CliRunner

import holdfast
from holdfast_cli.app import app
from tests.support.client.blocks import check_blocks, put_blocks
from tests.support.patience import PATIENT

Run = Callable[..., str]


@pytest.fixture
def run(local: holdfast.LocalCluster) -> Run:
    """Runs `holdfast ARGUMENTS` as the operator of the shared cluster; raises its error."""
    reach = ("--address", local.address, "--secret", f"file:{local.secret_path}")

    def call(*arguments: str) -> str:
        done = CliRunner().invoke(app, [*reach, *arguments], catch_exceptions=False)
        assert done.exit_code == 0, done.output
        return done.output

    return call


def test_a_tenants_limit_is_changed(run: Run) -> None:
    run("tenant", "create", "cli-limited", "--quota", "32")
    said = run("tenant", "quota", "cli-limited", "64")
    assert "quota of tenant cli-limited on each data node: 64.0 MiB" in said
    assert "\t64.0 MiB\t" in run("tenant", "list")
    assert "data node: unlimited" in run("tenant", "quota", "cli-limited", "0")
    run("tenant", "delete", "cli-limited", "--yes")
    with pytest.raises(holdfast.NotFound, match="cli-limited"):
        run("tenant", "quota", "cli-limited", "64")


def test_the_signing_key_is_rotated_with_a_pause(run: Run, local: holdfast.LocalCluster) -> None:
    assert "the new key signs tickets in 90 s" in run("member", "rotate-signing-key")
    with pytest.raises(holdfast.FailedPrecondition, match="may still be valid: try again in"):
        run("member", "rotate-signing-key")
    with local.connect(timeouts=PATIENT) as cluster:  # its connections need tickets of now
        space = cluster.space("cli-rotated", block_bytes=4096, create=True)
        put_blocks(space, 0, 4)
        check_blocks(space, 0, 4)
        cluster.delete_space("cli-rotated")
