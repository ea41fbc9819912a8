"""What users expect of a command line: units, JSON, options anywhere, no lost files or text."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.exit_codes import ExitCode
from tests.support.client.command_runner import Run, runner
from tests.support.processes import run_command


@pytest.fixture
def run(local: holdfast.LocalCluster, tmp_path: Path) -> Run:
    return runner(local, tmp_path / "context.toml")


def values(run: Run, *arguments: str) -> Any:
    return json.loads(run(*arguments, "--json").stdout)


def tenant(run: Run, name: str) -> Any:
    return {each["name"]: each for each in values(run, "tenant", "list")}.get(name)


def test_a_key_file_is_overwritten_only_with_force(run: Run, tmp_path: Path) -> None:
    path = tmp_path / "team.key"
    path.touch(0o644)  # An empty file has nothing to lose.
    run("tenant", "create", "first", "--key-file", str(path))
    key = path.read_text()
    for command in (("create", "second"), ("rotate-key", "first")):
        refused = run("tenant", *command, "--key-file", str(path), expect=ExitCode.USAGE)
        assert f"{path} already exists" in refused.stderr
    run("tenant", "create", "first", "--key-file", str(path), "--force", expect=ExitCode.FAILED)
    assert (path.read_text(), tenant(run, "second"), tenant(run, "first")["keys"]) == (key, None, 1)
    run("tenant", "rotate-key", "first", "--key-file", str(path), "--force")
    assert path.read_text() != key
    assert path.stat().st_mode & 0o777 == 0o600
    run("tenant", "delete", "first", "--yes")


def test_users_text_is_printed_as_text(run: Run, local: holdfast.LocalCluster) -> None:
    fingerprint = "llama[bf16][/x]\t\x1b[2J\u00e9"
    run("space", "create", "text", "--block-size", "4KiB", "--fingerprint", fingerprint)
    for command in (("list",), ("describe", "text")):
        assert "llama[bf16][/x]\\t\\x1b[2J\u00e9" in run("space", *command).stdout.split()
    assert values(run, "space", "describe", "text")["fingerprint"] == fingerprint
    missing = run("kv", "put", "text", "a", "[/x]\x1b", expect=ExitCode.NOT_FOUND)
    assert "[/x]\\x1b: No such file" in missing.stderr
    ascii_only = os.environ | {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    operator = ("--address", local.address, "--secret", f"file:{local.secret_path}")
    assert "[2J\\xe9" in run_command(ascii_only, "space", "list", "-A", *operator)
    run("space", "delete", "text", "--yes")


def test_qos_is_shown_and_changed_one_setting_at_a_time(run: Run) -> None:
    run("tenant", "create", "paced")
    assert "weight 1, no bandwidth limit" in run("tenant", "qos", "paced").stdout
    run("tenant", "qos", "paced", "--weight", "3", "--max-bandwidth", "1.5GB/s", "--max-ops", "9")
    expected = {"weight": 3, "max_bandwidth": 1_500_000_000, "max_ops": 9}
    assert tenant(run, "paced")["qos"] == expected
    changed = values(run, "tenant", "qos", "paced", "--max-bandwidth", "2", "--max-ops", "0")
    assert changed == {"weight": 3, "max_bandwidth": 2 << 20, "max_ops": 0}
    for option, value, cause in (
        ("--weight", "0", "1 to 1000"),
        ("--max-ops", "-1", "max_ops is -1"),
        ("--max-bandwidth", "10Gb/s", "bits"),
        ("--max-bandwidth", "fast", "not a rate"),
        ("--max-bandwidth", "5B/s", "max_bandwidth is 5"),
    ):
        assert cause in run("tenant", "qos", "paced", option, value, expect=ExitCode.USAGE).stderr
    run("tenant", "delete", "paced", "--yes")
    run("tenant", "qos", "paced", expect=ExitCode.NOT_FOUND)


def test_sizes_and_durations_take_units(run: Run) -> None:
    run("tenant", "create", "units", "--quota", "1.5GiB", "--deadline", "1m")
    assert tenant(run, "units")["limit_bytes"] == 1536 << 20
    run("tenant", "quota", "units", "1TiB")
    assert tenant(run, "units")["limit_bytes"] == 1 << 40
    run("tenant", "delete", "units", "--yes")
    run("space", "create", "units", "--block-size", "2MiB", "--ttl", "1h30m")
    space = values(run, "space", "describe", "units")
    assert (space["block_bytes"], space["ttl_s"]) == (2 << 20, 5400)
    run("space", "delete", "units", "--yes")


def test_every_listing_has_json(run: Run) -> None:
    assert [node["state"] for node in values(run, "node", "list")] == ["up"] * 3
    assert [member["role"] for member in values(run, "member", "list")] == ["leader"]
    run("kv", "put", "json", "file", "--block-size", "64", stdin="x" * 100)
    assert values(run, "kv", "match", "json", "file") == {"blocks": 3}
    assert [block["block"] for block in values(run, "kv", "stat", "json", "file")] == [0, 1, 2]
    run("space", "delete", "json", "--yes")
    small = ("--block-kib", "4", "--size", "1MiB", "--duration", "100ms")
    results = values(run, "bench", "kv", *small, "--connections-per-node", "1")
    assert [result["call"] for result in results] == ["put", "get", "exists"]


def test_connection_options_stand_anywhere(run: Run) -> None:
    nowhere = ("--address", "127.0.0.1:1", "--deadline=100ms")
    for words in (("node", "list", *nowhere), ("node", *nowhere, "list")):
        assert "127.0.0.1:1" in run(*words, expect=ExitCode.UNAVAILABLE).stderr
    # Neither an option's value nor a word after `--` is taken for an option.
    run("space", "create", "anywhere", "--fingerprint", "--key", "--block-size", "64")
    assert values(run, "space", "describe", "anywhere")["fingerprint"] == "--key"
    assert run("kv", "match", "anywhere", "--", "--key").stdout == "0\n"
    run("space", "delete", "anywhere", "--yes")


def test_an_operator_sees_usage_and_deletes_spaces_without_the_key(
    run: Run, local: holdfast.LocalCluster, tmp_path: Path
) -> None:
    run("tenant", "create", "left", "--key-file", str(tmp_path / "key"))
    assert tenant(run, "left")["usage"]["memory_bytes"] == 0
    own = ("--tenant", "left", "--key", f"file:{tmp_path / 'key'}")
    run("space", "create", "data", "--block-size", "1MiB", "--redundancy", "mirror:2", *own)
    run("kv", "put", "data", "file", *own, stdin="one block")
    usage = {"memory_bytes": 2 << 20, "node_memory_bytes_max": 1 << 20}
    usage |= {"flash_bytes": 0, "node_flash_bytes_max": 0}
    wait_for("the heartbeats", lambda: tenant(run, "left")["usage"] == usage, 60)
    assert "\t2.0 MiB\t0 B\t0\t0 B\t0\t0 B\t" in run("tenant", "list").stdout
    for caller in (own, own[:2]):
        found = values(run, "space", "describe", "data", *caller)["usage"]
        assert found == {"memory_bytes": 2 << 20, "flash_bytes": 0}
        assert "\t2.0 MiB\t0 B\n" in run("space", "list", *caller).stdout

    assert [space["name"] for space in values(run, "space", "list", "--tenant", "left")] == ["data"]
    assert values(run, "space", "describe", "data", "--tenant", "left")["tenant"] == "left"
    assert "\nleft\tdata\t" in run("space", "list", "--all-tenants").stdout
    run("space", "list", "--tenant", "nobody", expect=ExitCode.NOT_FOUND)
    delete = ("space", "delete", "data", "--tenant", "left", "--yes")
    # Neither another tenant's key nor the tenant's key in place of the secret is enough.
    run(*delete, "--secret", "", expect=ExitCode.REFUSED)
    run(*delete, "--secret", f"file:{tmp_path / 'key'}", expect=ExitCode.REFUSED)
    run(*delete)
    run(*delete, expect=ExitCode.NOT_FOUND)
    run("tenant", "delete", "left", "--yes")
    audit = [json.loads(line) for line in local.members[0].log_path.read_text().splitlines()
             if "DeleteTenantSpace" in line]  # fmt: skip
    assert [line["outcome"] for line in audit] == ["denied", "done", "failed"]
    assert audit[1]["target"] == "tenant=left name=data"
