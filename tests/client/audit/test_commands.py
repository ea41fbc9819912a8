"""`holdfast audit`, as an operator and as a tenant."""

import codecs
import json
from functools import cache

import pytest
import typer.main

import holdfast
from holdfast_cli.exit_codes import ExitCode
from tests.support.client.command_runner import runner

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


def test_settings_and_the_level_of_a_topic(run, as_tenant):
    run("audit", "settings", "--default-level", "writes", "--statements", *as_tenant)
    shown = json.loads(run("audit", "settings", "--json", *as_tenant).stdout)
    assert shown == {"default_level": "writes", "statements": True}
    assert "not recorded" in run("audit", "settings", "--no-statements", *as_tenant).stdout
    run("audit", "settings", "--default-level", "some", *as_tenant, expect=ExitCode.USAGE)
    run("topic", "create", "t", *as_tenant)
    assert "audit: writes" in run("topic", "describe", "t", *as_tenant).stdout
    run("topic", "update", "t", "--audit", "all", *as_tenant)
    assert "audit: all" in run("topic", "describe", "t", *as_tenant).stdout


@pytest.mark.full
@pytest.mark.process
def test_an_eviction_is_shown_in_a_cluster_without_flash(tmp_path):
    with holdfast.LocalCluster(holdfast.LocalLayout(data_nodes=0)) as local:
        run = runner(local, tmp_path / "context.toml")
        run("audit", "retention", "--max-log-size", "64KiB")
        name = "n" * 128
        local.admin.create_tenant(name)
        for limit in range(200):
            local.admin.set_tenant_limit(name, limit << 20)
        assert "has lost its records" in run("audit", "list", "-n", "1").stderr
        assert "were evicted" in run("audit", "verify").stderr
        logs = json.loads(run("audit", "retention", "--json").stdout)["logs"]
        assert [it["tenant"] for it in logs if it["evicted"]] == [name]


def test_a_full_log_moves_to_the_archive(run, tenant, as_tenant):
    volume = tenant.cluster.volume("v", create=True, audit="writes")
    assert "64.0 KiB in each log" in run("audit", "retention", "--max-log-size", "64KiB").stdout
    try:
        volume.batch.put([(str(number), b"") for number in range(1000)])
    finally:
        run("audit", "retention", "--max-log-size", "64MiB", "--max-archive-size", "0")
    listed = run("audit", "list", "--category", "write", "--json", *as_tenant)
    assert [it["path"] for it in json.loads(listed.stdout)] == [*map(str, range(1000))]
    assert run("audit", "verify", *as_tenant).output == "1002 records in 3 logs: intact\n"
    logs = json.loads(run("audit", "retention", "--json", *as_tenant).stdout)["logs"]
    assert [it["category"] for it in logs if it["archived"]] == ["write"]
    changed = run("audit", "list", "--action", "SetAuditRetention").stdout
    assert "max_log_bytes=65536" in changed
