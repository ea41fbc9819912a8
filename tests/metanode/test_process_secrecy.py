"""Nobody but the member's own user reads its folder: it holds the cluster's signing key."""

from __future__ import annotations

import stat
from pathlib import Path

import pytest

from tests.support.metanode.member_processes import Member, Members, wait_until

pytestmark = pytest.mark.process
OFTEN = "compact_entries = 10\nkeep_entries = 5"


def open_to_others(folder: Path) -> list[str]:
    """What in `folder`, itself included, has a mode that grants others anything."""
    found = [folder, *folder.rglob("*")]
    return [str(path) for path in found if stat.S_IMODE(path.stat().st_mode) & 0o077]


def fill_until_checkpoint(members: Members, member: Member) -> None:
    client = members.client()
    client.tenant = ("t", client.create_tenant("t").api_key)
    for number in range(30):
        client.open_space(f"s-{number}")
    wait_until("a checkpoint", lambda: list(member.data.glob("state/checkpoint-*/data.mdb")))


def test_log_state_and_checkpoints_are_private(tmp_path: Path) -> None:
    with Members(tmp_path, 1, raft=OFTEN) as members:
        member = members.leader()
        fill_until_checkpoint(members, member)
        assert member.stop() == 0
        assert len(list(member.data.rglob("*"))) > 5
        assert open_to_others(member.data) == []
        files = [path for path in member.data.rglob("*") if path.is_file()]
        assert {stat.S_IMODE(path.stat().st_mode) for path in files} == {0o600}


def test_a_folder_that_others_could_read_is_closed_at_the_start(tmp_path: Path) -> None:
    with Members(tmp_path, 1) as members:
        member = members.leader()
        assert member.stop() == 0
        for path in (member.data, *member.data.rglob("*")):
            path.chmod(0o755 if path.is_dir() else 0o644)
        member.start()
        members.leader()
        assert open_to_others(member.data) == []
