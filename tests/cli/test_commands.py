"""The `holdfast` command against a running cluster."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from typer.core import TyperGroup
from typer.main import get_command

import holdfast
from holdfast._context import Context
from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.app import app
from holdfast_cli.commands.blocks.stored_file import HEAD_BYTES, StoredFile
from holdfast_cli.commands.cluster.status import as_values
from holdfast_cli.commands.running.up import store_context
from holdfast_cli.exit_codes import ExitCode
from tests.support.client.command_runner import Run, runner
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process


@pytest.fixture
def run(local: holdfast.LocalCluster, tmp_path: Path) -> Run:
    """Runs `holdfast ARGUMENTS` with a context file for the shared cluster."""
    return runner(local, tmp_path / "context.toml")


def test_status_for_people_and_programs(run: Run) -> None:
    lines = run("status").stdout.splitlines()
    assert "hit rate" in lines[0]
    assert any("\tleader\t" in line for line in lines)
    assert sum("\tup\t" in line for line in lines) == 3

    found = json.loads(run("status", "--json").stdout)
    assert found["healthy"] is True
    assert len(found["nodes"]) == 3
    assert found["members"][0]["leader"] is True
    assert found["nodes"][0]["load"]["capacity_bytes"] == 128 << 20


def test_the_life_of_a_tenant(run: Run, tmp_path: Path) -> None:
    key_file = tmp_path / "team.key"
    run("tenant", "create", "cli-team", "--quota", "32", "--key-file", str(key_file))
    assert key_file.stat().st_mode & 0o077 == 0
    run("tenant", "create", "cli-team", expect=ExitCode.FAILED)
    assert "cli-team" in run("tenant", "list").stdout
    as_team = ("--tenant", "cli-team", "--key", f"file:{key_file}")
    run(*as_team, "space", "list")
    new_key = run("tenant", "rotate-key", "cli-team").stdout.strip()
    run(*as_team, "space", "list")
    run("tenant", "rotate-key", "cli-team", "--revoke-old")
    run(*as_team, "space", "list", expect=ExitCode.REFUSED)
    key_file.write_text(new_key)
    run(*as_team, "space", "create", "cli-last", "--block-size", "4096")
    refused = run("tenant", "delete", "cli-team", "--yes", expect=ExitCode.FAILED)
    assert "still has 1 spaces: delete them first" in refused.stderr
    run(*as_team, "space", "delete", "cli-last", "--yes")
    run("tenant", "delete", "cli-team", "--yes")
    assert "cli-team" not in run("tenant", "list").stdout


def test_no_key_is_made_that_has_no_place_to_go(run: Run, tmp_path: Path) -> None:
    nowhere = str(tmp_path / "no" / "key")
    run("tenant", "create", "unheard", "--key-file", nowhere, expect=ExitCode.NOT_FOUND)
    assert "unheard" not in run("tenant", "list").stdout
    key_file = tmp_path / "heard.key"
    run("tenant", "create", "heard", "--key-file", str(key_file))
    before = key_file.read_text()
    run("tenant", "rotate-key", "heard", "--key-file", nowhere, expect=ExitCode.NOT_FOUND)
    run(
        "tenant",
        "rotate-key",
        "unheard",
        "--key-file",
        str(tmp_path / "x"),
        expect=ExitCode.NOT_FOUND,
    )
    assert not (tmp_path / "x").exists()
    assert key_file.read_text() == before
    run("tenant", "delete", "heard", "--yes")


def test_the_life_of_a_space(run: Run) -> None:
    run("space", "create", "cli-space", "--block-size", "4096", "--redundancy", "mirror:2")
    run("space", "create", "cli-space", "--block-size", "8192", expect=ExitCode.FAILED)
    assert "cli-space" in run("space", "list").stdout
    assert "mirror:2" in run("space", "describe", "cli-space").stdout
    long = "facts of a model " * 20
    run("space", "create", "cli-long", "--block-size", "4096", "--fingerprint", long)
    assert long not in run("space", "list").stdout
    assert long.strip() in run("space", "describe", "cli-long").stdout
    listed = {one["name"]: one for one in json.loads(run("space", "list", "--json").stdout)}
    assert listed["cli-long"]["fingerprint"] == long
    assert listed["cli-space"]["block_bytes"] == 4096
    run("space", "delete", "cli-long", "--yes")
    run("space", "delete", "cli-space", "--yes")
    run("space", "describe", "cli-space", expect=ExitCode.NOT_FOUND)


def test_durable_spaces_are_refused_without_flash(run: Run) -> None:
    refused = run("space", "create", "cli-kept", "--block-size", "65536", "--redundancy",
                  "mirror:2", "--storage-class", "durable", expect=ExitCode.FAILED)  # fmt: skip
    assert "need 2 data nodes with flash for them, 0 of the 3" in refused.stderr
    run("space", "describe", "cli-kept", expect=ExitCode.NOT_FOUND)


def test_a_space_of_shards_says_what_it_survives_less(run: Run) -> None:
    block = ("--block-size", "65536")
    made = run("space", "create", "cli-shards", *block, "--redundancy", "ec:2+1").stdout
    assert "survives" not in made
    refused = run(
        "space", "create", "cli-wide", *block, "--redundancy", "ec:2+2", expect=ExitCode.FAILED
    )
    assert "ec:2+2 needs 4 data nodes, 3 of this cluster can take blocks now" in refused.stderr
    run("space", "create", "cli-wide", *block, "--redundancy", "ec:4+2", "--force",
        expect=ExitCode.FAILED)  # fmt: skip
    made = run("space", "create", "cli-wide", *block, "--redundancy", "ec:2+2", "--force").stdout
    assert "placed 3 of 4 shards; survives 1 failure instead of 2" in made
    assert "ec:2+2" in run("space", "list").stdout
    lines = run("status").stdout.splitlines()
    assert "ec:2+1: survives 1 host failure" in lines
    assert "ec:2+2: survives 1 host failure instead of 2, 3 of 4 shards placed" in lines
    found = {
        one["redundancy"]: one for one in json.loads(run("status", "--json").stdout)["survivals"]
    }
    assert (found["ec:2+2"]["placed"], found["ec:2+2"]["hosts_now"]) == (3, 1)
    doctor = {one["subject"]: one for one in json.loads(run("doctor", "--json").stdout)}
    assert doctor["spaces of ec:2+1"]["level"] == "fine"
    assert doctor["spaces of ec:2+2"]["level"] == "note"
    for name in ("cli-shards", "cli-wide"):
        run("space", "delete", name, "--yes")


def test_a_file_goes_in_and_comes_out(run: Run, tmp_path: Path) -> None:
    content = os.urandom(300_000)
    source, copy = tmp_path / "source", tmp_path / "copy"
    source.write_bytes(content)
    run("kv", "put", "cli-kv", "file", str(source), "--block-size", "4096")
    run("kv", "get", "cli-kv", "file", "-o", str(copy))
    assert copy.read_bytes() == content
    blocks = -(-300_000 // (4096 - HEAD_BYTES))
    assert run("kv", "match", "cli-kv", "file").stdout.strip() == str(blocks)
    assert len(run("kv", "stat", "cli-kv", "file").stdout.splitlines()) == blocks + 1
    run("kv", "delete", "cli-kv", "file")
    run("kv", "get", "cli-kv", "file", "-o", str(copy), "--force", expect=ExitCode.NOT_FOUND)
    run("kv", "stat", "cli-kv", "file", expect=ExitCode.NOT_FOUND)


def test_a_file_name_that_is_not_utf_8_is_refused_in_words(run: Run) -> None:
    latin = os.fsdecode("café".encode("latin-1"))
    run("space", "create", "cli-names", "--block-size", "4096")
    for command in ("put", "get", "match", "stat", "delete"):
        done = run("kv", command, "cli-names", latin, expect=ExitCode.USAGE)
        assert "name of a file 'caf\\udce9' contains a surrogate code point" in done.stderr


def test_standard_input_and_output(run: Run) -> None:
    run("kv", "put", "cli-pipes", "text", "--block-size", "64", stdin="a few words\n" * 20)
    assert run("kv", "get", "cli-pipes", "text").stdout == "a few words\n" * 20
    run("kv", "put", "cli-pipes", "empty", stdin="")
    assert run("kv", "get", "cli-pipes", "empty").stdout == ""


def test_two_files_of_one_name_are_never_mixed(
    run: Run, local: holdfast.LocalCluster, tmp_path: Path
) -> None:
    old, new, copy = tmp_path / "old", tmp_path / "new", tmp_path / "copy"
    old.write_bytes(os.urandom(30_000))
    new.write_bytes(os.urandom(30_000))
    run("kv", "put", "cli-mix", "file", str(old), "--block-size", "4096")
    assert "0 stored" in run("kv", "put", "cli-mix", "file", str(old)).stderr
    done = run("kv", "put", "cli-mix", "file", str(new), expect=ExitCode.FAILED)
    assert "holds another file" in done.stderr and "kv delete" in done.stderr
    run("kv", "get", "cli-mix", "file", "-o", str(copy))
    assert copy.read_bytes() == old.read_bytes()

    # Blocks can go one by one: a later one alone must be noticed, too.
    with local.connect(timeouts=PATIENT) as cluster:
        space = cluster.space("cli-mix")
        assert space.delete(StoredFile(space, "file").keys(0, 1)).deleted == 1
        done = run("kv", "put", "cli-mix", "file", str(new), expect=ExitCode.FAILED)
        assert "holds another file" in done.stderr
        done = run(
            "kv", "get", "cli-mix", "file", "-o", str(copy), "--force", expect=ExitCode.FAILED
        )
        assert "different files" in done.stderr
    run("kv", "delete", "cli-mix", "file")
    run("kv", "put", "cli-mix", "file", str(new))
    run("kv", "get", "cli-mix", "file", "-o", str(copy), "--force")
    assert copy.read_bytes() == new.read_bytes()


def test_a_quick_measurement(run: Run) -> None:
    done = run("bench", "kv", "--block-kib", "64", "--size", "8", "--duration", "0.2")
    rows = [line.split("\t") for line in done.stdout.splitlines()]
    assert [row[0] for row in rows] == ["call", "put", "get", "exists"]
    assert all(row[5] == "100.0 %" for row in rows[1:])


def test_nodes_and_members_are_listed(run: Run) -> None:
    assert run("node", "list").stdout.count("127.0.0.1") == 3
    assert "leader" in run("member", "list").stdout
    run("node", "drain", "999", expect=ExitCode.NOT_FOUND)


def test_doctor_names_its_subjects(run: Run) -> None:
    found = json.loads(run("doctor", "--json").stdout)
    subjects = {one["subject"].split()[0] for one in found}
    assert {"memory", "locked", "open", "huge", "io_uring", "RDMA", "clock", "port"} <= subjects
    assert all(one["advice"] for one in found if one["level"] != "fine")


def test_what_is_wrong_is_said_in_one_line(run: Run, tmp_path: Path) -> None:
    done = run(
        "--address", "127.0.0.1:1", "--deadline", "0.3", "status", expect=ExitCode.UNAVAILABLE
    )
    assert done.stderr.startswith("error:")
    assert "127.0.0.1:1" in done.stderr
    done = run("--secret", "hunter2", "status", expect=ExitCode.USAGE)
    assert "hunter2" not in done.stderr
    done = run("--key", f"file:{tmp_path / 'no'}", "space", "list", expect=ExitCode.USAGE)
    assert "cannot be read" in done.stderr
    run("status", "--no-such-option", expect=ExitCode.USAGE)
    run("space", "describe", "no-such-space", expect=ExitCode.NOT_FOUND)


def test_mistakes_with_files_are_said_in_one_line(run: Run, tmp_path: Path) -> None:
    def refused(expect: ExitCode, *arguments: str) -> None:
        done = run(*arguments, expect=expect)
        assert done.stderr.startswith("error:") and len(done.stderr.splitlines()) == 1, done

    run("kv", "put", "cli-files", "there", "--block-size", "64", stdin="a few words")
    refused(ExitCode.NOT_FOUND, "kv", "put", "cli-files", "x", str(tmp_path / "no"))
    refused(ExitCode.USAGE, "kv", "put", "cli-files", "x", str(tmp_path))
    lost = str(tmp_path / "no" / "copy")
    refused(ExitCode.NOT_FOUND, "kv", "get", "cli-files", "there", "-o", lost)
    (tmp_path / "file").write_text("")
    refused(ExitCode.USAGE, "up", "--data", str(tmp_path / "file"))
    (tmp_path / "large").write_bytes(bytes((1 << 20) + 1))
    for daemon, config in (("metanode", "/dev/urandom"), ("datanode", str(tmp_path / "large"))):
        (line,) = run(daemon, "--config", config, expect=ExitCode.USAGE).stderr.splitlines()
        assert config in line
    refused(ExitCode.USAGE, "--context", "/dev/urandom", "status")


def test_a_file_that_is_not_served_leaves_the_old_copy_alone(run: Run, tmp_path: Path) -> None:
    run("kv", "put", "cli-whole", "there", "--block-size", "64", stdin="new words")
    copy = tmp_path / "copy"
    copy.write_text("old words")
    copy.chmod(0o640)
    run("kv", "get", "cli-whole", "absent", "-o", str(copy), "--force", expect=ExitCode.NOT_FOUND)
    refused = run("kv", "get", "cli-whole", "there", "-o", str(copy), expect=ExitCode.USAGE)
    assert "--force" in refused.stderr
    assert copy.read_text() == "old words"
    run("kv", "get", "cli-whole", "there", "-o", str(copy), "--force")
    assert copy.read_text() == "new words"
    assert copy.stat().st_mode & 0o777 == 0o640
    run("kv", "get", "cli-whole", "there", "-o", "/dev/null")
    assert [found.name for found in tmp_path.iterdir() if found.suffix == ".part"] == []


@pytest.mark.parametrize("command", [("space", "list"), ("kv", "match", "s", "n"), ("bench", "kv")])
def test_the_deadline_holds_for_commands_of_tenants(run: Run, command: tuple[str, ...]) -> None:
    start = time.monotonic()
    done = run(
        *("--address", "127.0.0.1:1", "--deadline", "0.3"), *command, expect=ExitCode.UNAVAILABLE
    )
    assert "within 0.3 s" in done.stderr
    assert time.monotonic() - start < 20


def test_every_command_has_help_with_an_example(run: Run) -> None:
    def commands(group: TyperGroup) -> Iterator[Any]:
        for command in group.commands.values():
            yield from commands(command) if isinstance(command, TyperGroup) else [command]

    whole = get_command(app)
    assert isinstance(whole, TyperGroup)
    found = list(commands(whole))
    assert [command.name for command in found if "Example" not in (command.help or "")] == []
    assert "drain" in [command.name for command in found]
    assert "Example" in run("node", "drain", "--help").stdout
    assert "Exit status" in run("--help").stdout


def test_a_context_file_that_others_can_read_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "context.toml"
    store_context(Context(address="127.0.0.1:7300"), path)
    assert path.stat().st_mode & 0o777 == 0o600
    path.chmod(0o644)
    with pytest.raises(holdfast.ConfigInvalid, match="chmod 600"):
        Context.load(path)


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.full
def test_a_drained_node_is_empty_and_can_be_removed(tmp_path: Path) -> None:
    with holdfast.local(data_nodes=3, arena_mib=32) as own:
        run = runner(own, tmp_path / "context.toml")
        content = os.urandom(1 << 20)
        (tmp_path / "file").write_bytes(content)
        run("kv", "put", "drained", "file", str(tmp_path / "file"), "--block-size", "8192")
        node = json.loads(run("status", "--json").stdout)["nodes"][0]["id"]
        run("node", "remove", str(node), expect=ExitCode.FAILED)
        run("node", "drain", str(node))
        found = json.loads(run("status", "--json").stdout)
        assert found["healthy"] is True
        drained = next(one for one in found["nodes"] if one["id"] == node)
        assert (drained["groups"], drained["load"]["blocks"]) == (0, 0)
        run("node", "remove", str(node))
        run("kv", "get", "drained", "file", "-o", str(tmp_path / "copy"))
        assert (tmp_path / "copy").read_bytes() == content


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_a_dead_node_is_told_from_one_that_is_drained(tmp_path: Path) -> None:
    with holdfast.local(data_nodes=2, arena_mib=32) as own:
        run = runner(own, tmp_path / "context.toml")
        (tmp_path / "file").write_bytes(os.urandom(1 << 20))
        run("kv", "put", "dead", "file", str(tmp_path / "file"), "--block-size", "8192")

        def nodes() -> list[dict[str, Any]]:
            return list(as_values(own.admin.status())["nodes"])

        def down() -> list[int]:
            return [one["id"] for one in nodes() if one["state"] == "down"]

        wait_for("heartbeats", lambda: all(one["load"]["blocks"] for one in nodes()), 120)
        own.data_nodes[0].kill()
        wait_for("the node to be marked down", lambda: bool(down()), 120)
        node = str(down()[0])
        refused = run("node", "remove", node, expect=ExitCode.FAILED).stderr
        assert "are already lost, so remove it with --force" in refused
        drained = run("node", "drain", node, "--deadline", "1", expect=ExitCode.UNAVAILABLE)
        for said in (drained.stdout, drained.stderr):
            assert f"node {node} itself is unresponsive" in said
        assert json.loads(run("status", "--json", expect=ExitCode.UNHEALTHY).stdout)["nodes"]
        run("node", "remove", node, "--force")
        run("status")


@pytest.mark.parametrize(
    ("shell", "hook"), [("bash", "complete -o"), ("zsh", "#compdef"), ("fish", "complete --")]
)
def test_completion_for_shells(run: Run, shell: str, hook: str) -> None:
    script = run("completion", shell).stdout
    assert hook in script and "_HOLDFAST_COMPLETE" in script


def test_bash_completes_commands() -> None:
    words = {"COMP_WORDS": "holdfast ten", "COMP_CWORD": "1"}
    environment = {**os.environ, **words, "_HOLDFAST_COMPLETE": "complete_bash"}
    command = Path(sys.executable).with_name("holdfast")
    completed = subprocess.run([command], env=environment, capture_output=True, text=True)
    assert completed.stdout.split() == ["tenant"]


def test_a_context_file_that_was_named_must_exist(run: Run, tmp_path: Path) -> None:
    missing = str(tmp_path / "none.toml")
    for command in (("status",), ("space", "list"), ("doctor",)):
        said = run("--context", missing, *command, expect=ExitCode.USAGE).stderr
        assert f"context file {missing} does not exist" in said.replace("\n", "")
    assert "Usage" in run("--context", missing, "status", "--help").stdout


def test_what_is_missing_is_named_with_what_to_do(run: Run) -> None:
    absent = run("kv", "put", "cli-none", "words", stdin="words", expect=ExitCode.NOT_FOUND)
    assert "--block-size" in absent.stderr
    run("kv", "put", "cli-some", "words", "--block-size", "64", stdin="words")
    nothing = run("kv", "get", "cli-some", "nope", expect=ExitCode.NOT_FOUND)
    assert "nothing is stored under 'nope'" in nothing.stderr
    alone = run("member", "remove", "1", expect=ExitCode.FAILED).stderr
    assert "only metadata node" in alone


@pytest.mark.slow
def test_a_benchmark_whose_set_does_not_fit_says_so(run: Run) -> None:
    some = ("bench", "kv", "--duration", "0.1", "--block-kib", "1024")
    assert "does not fit" in run(*some, "--size", "768").stderr
    assert "does not fit" not in run(*some, "--size", "32").stderr
