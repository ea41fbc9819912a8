"""What commands say of themselves, on a terminal of 80 columns."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
import typer
from typer.testing import CliRunner

import holdfast
from holdfast_cli.app import app
from holdfast_cli.checks import local_layout
from holdfast_cli.checks.local_layout import changes_of, check_arenas
from tests.support.client.command_runner import run_with


def names(command, before: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    """Every command and group."""
    yield before
    for name, subcommand in getattr(command, "commands", {}).items():
        yield from names(subcommand, (*before, name))


COMMANDS = list(names(typer.main.get_command(app)))


@pytest.mark.parametrize("command", COMMANDS, ids=" ".join)
def test_help_cuts_nothing(command: tuple[str, ...]) -> None:
    shown = run_with({"COLUMNS": "80"}, *command, "--help")
    assert "Usage:" in shown.stdout
    assert "\u2026" not in shown.output


def test_the_main_help_describes_the_product_and_groups_every_command(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    description, *panels = CliRunner().invoke(app, ["--help"]).output.split("╭─ ")
    for subject in ("KV cache", "files", "streams", "tables", "vectors", "S3", "Kafka", "SQL"):
        assert subject in " ".join(description.split())
    listed = {
        panel.split(" ─")[0]: re.findall(r"^│ ([a-z][\w-]*) ", panel, re.MULTILINE)
        for panel in panels
        if "ptions" not in panel.splitlines()[0]
    }
    assert "Commands" not in listed
    assert next(iter(listed.values()))[0] == "up"
    assert {"volume", "cp", "mount"} <= set(listed["Volumes and files"])
    assert max(map(len, listed.values())) <= 12
    shown = sorted(name for commands in listed.values() for name in commands)
    assert shown == sorted(command[0] for command in COMMANDS if len(command) == 1)


def test_paragraphs_break_where_the_terminal_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    shown = CliRunner().invoke(app, ["up", "--help"]).output
    paragraph = shown.split("Ctrl-C.")[1].split("Examples:")[0].strip().splitlines()
    assert all(len(line.strip()) > 60 for line in paragraph[:-1])


def test_arenas_larger_than_memory_are_refused_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local_layout, "room_for_memory", lambda: 1000 << 20)
    check_arenas(holdfast.LocalLayout(data_nodes=2, arena_mib=496))
    with pytest.raises(holdfast.InvalidArgument, match=r"1000 MiB are.*--arena 496 or less"):
        check_arenas(holdfast.LocalLayout(data_nodes=2, arena_mib=512))


def test_a_folder_that_was_made_with_other_settings_is_told(tmp_path: Path) -> None:
    layout = holdfast.LocalLayout(data_nodes=3, arena_mib=64)
    assert list(changes_of(layout, tmp_path)) == []
    (tmp_path / "cluster.json").write_text('{"layout": {"data_nodes": 2, "arena_mib": 64}}')
    assert list(changes_of(layout, tmp_path)) == [
        f"{tmp_path} last ran with --data-nodes 2; it now runs with 3"
    ]
    (tmp_path / "cluster.json").write_text("[]")
    assert list(changes_of(layout, tmp_path)) == []


@pytest.mark.parametrize(
    ("flash_mib", "told"), [(64, None), (128, "keeps that size"), (0, "on flash are not found")]
)
def test_flash_of_another_size_or_left_out_is_told(
    tmp_path: Path, flash_mib: int, told: str | None
) -> None:
    before = {"data_nodes": 1, "arena_mib": 64, "flash_mib": 64}
    (tmp_path / "cluster.json").write_text(json.dumps({"layout": before}))
    layout = holdfast.LocalLayout(data_nodes=1, arena_mib=64, flash_mib=flash_mib)
    said = list(changes_of(layout, tmp_path))
    assert len(said) == (told is not None)
    assert all("--flash 64" in line and str(told) in line for line in said)
