"""`holdfast audit`, as an operator and as a tenant."""

import codecs
import json
from functools import cache

import pytest
import typer.main

from holdfast.cli.exit_codes import ExitCode
from tests.client.command_runner import runner

_get_command = cache(typer.main.get_command)
"""Building the parser costs more than most commands do."""


@pytest.fixture
def run(audited_cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(typer.main, "get_command", _get_command)
    run = runner(audited_cluster, tmp_path / "context.toml")
    return lambda *arguments, **options: run("--deadline", "60", *arguments, **options)


@pytest.fixture
def as_tenant(tenant, tmp_path):
    (tmp_path / "key").write_text(tenant.key)
    return ("--tenant", tenant.name, "--key", f"file:{tmp_path / 'key'}")


def test_list_filters_and_keeps_text_as_text(run, tenant, as_tenant):
    run("volume", "create", "v", "--audit", "writes", *as_tenant)
    odd = "[bold]a\x1b[2J\n2026-01-01\tforged"
    for path in ("first", odd, "last"):
        tenant.cluster.volume("v").put(path, b"1")
    lines = run("audit", "list", "--action", "put", "--last", "2", *as_tenant).stdout.splitlines()
    assert [len(line.split("\t")) for line in lines] == [8, 8, 8]
    assert r"v/[bold]a\x1b[2J\n2026-01-01\tforged" in lines[1]
    assert "v/last" in lines[2]
    listed = run("audit", "list", "--tenant", tenant.name, "--since", "1h", "--json").stdout
    assert [it["path"] for it in json.loads(listed)] == ["", "", "first", odd, "last"]
    assert json.loads(run("audit", "list", "--until", "2020-01-01", "--json").stdout) == []
    assert "neither" in run("audit", "list", "--since", "soon", expect=ExitCode.USAGE).output
    assert run("audit", "list", "--category", "x", expect=ExitCode.USAGE).stdout == ""


def test_verify_keeps_a_checkpoint(run, tenant, as_tenant, tmp_path):
    path = tmp_path / "checkpoint"
    verify = ("audit", "verify", "--checkpoint", str(path), *as_tenant)
    assert run(*verify).stdout == "1 record in 1 log: intact\n"
    path.write_bytes(codecs.BOM_UTF8 + path.read_bytes().replace(b"\n", b"\r\n"))
    tenant.cluster.keys.create()
    assert run(*verify).stdout == "2 records in 2 logs: intact\n"
    ahead = path.read_text().replace('"sequence": 1', '"sequence": 2', 1)
    path.write_text(ahead)
    assert "record 2 is missing at the end" in run(*verify, expect=ExitCode.UNHEALTHY).stdout
    assert path.read_text() == ahead
    path.write_text("notes")
    assert "checkpoint" in run(*verify, expect=ExitCode.USAGE).stderr
    assert "intact" in run("audit", "verify").stdout


def test_an_eviction_is_shown(run, tenant, as_tenant):
    volume = tenant.cluster.volume("v", create=True, audit="writes")
    assert "64.0 KiB in each log" in run("audit", "retention", "--max-log-size", "64KiB").stdout
    try:
        volume.batch.put([(str(number), b"") for number in range(500)])
    finally:
        run("audit", "retention", "--max-log-size", "64MiB")
    assert "has lost its records" in run("audit", "list", "-n", "1", *as_tenant).stderr
    assert "were evicted" in run("audit", "verify", *as_tenant).stderr
    logs = json.loads(run("audit", "retention", "--json", *as_tenant).stdout)["logs"]
    assert [it["category"] for it in logs if it["evicted"]] == ["write"]
    changed = run("audit", "list", "--action", "SetAuditRetention").stdout
    assert "max_log_bytes=65536" in changed
