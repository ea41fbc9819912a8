"""Members that enter, catch up from a snapshot, leave, and hand leadership over."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from holdfast._meta.admin import AdminClient
from holdfast.local_cluster.layout import free_ports
from holdfast_kvstore.errors import HoldfastError, InvalidArgument
from holdfast_metanode.upgrade.rules import LEVEL_MAX
from holdfast_proto import meta_pb2 as meta
from tests.support.metanode.member_processes import Member, Members, wait_until
from tests.support.metanode.membership import SHORT_LOG, fill, members_of, spaces_at, wait_voter

pytestmark = [pytest.mark.process, pytest.mark.slow]


def test_member_joins_catches_up_from_a_snapshot_and_leaves(tmp_path: Path) -> None:
    with Members(tmp_path, 1, SHORT_LOG) as members:
        members.leader()
        names = fill(members, 200)
        checkpoints = list((members.members[0].data / "state").glob("checkpoint-*"))
        assert checkpoints, "the log was compacted behind a checkpoint"
        for number in (2, 3):
            members.add(number).start()
            wait_voter(members, number)
        members.wait_applied(members.status_of(members.leader()).applied_index)
        assert spaces_at(members, members.member(3)) == names

        client = members.client()
        members.transfer_leadership(3)
        with pytest.raises(HoldfastError, match="transfer leadership"):
            client.call("Admin", "RemoveMember", meta.MemberRequest(id=3))
        client.call("Admin", "RemoveMember", meta.MemberRequest(id=1))
        wait_until("member 1 to be gone", lambda: set(members_of(members)) == {2, 3})
        client.call("Admin", "RemoveMember", meta.MemberRequest(id=1))  # its answer was lost
        members.member(1).kill()
        client.create_tenant("after")
        with pytest.raises(HoldfastError, match="removed"):
            client.call("Admin", "AddMember", meta.MemberRequest(id=1, address="127.0.0.1:1"))


def test_member_is_named_by_hand_before_it_starts(tmp_path: Path) -> None:
    with Members(tmp_path, 1) as members:
        first = members.leader()
        second = members.add(2)
        with AdminClient([first.address], members.secret) as admin:
            for wrong in ("127.0.0.1:73000", "127.0.0.1"):
                with pytest.raises(InvalidArgument, match="host:port"):
                    admin.add_member(2, wrong)
            admin.add_member(2, "127.0.0.1:1")
            admin.add_member(2, second.address)
            admin.create_tenant("meanwhile")  # the silent one has no say yet
            second.start()
            wait_voter(members, 2)
            admin.add_member(2, second.address)
        wrong_request = meta.MemberRequest(id=2, address="127.0.0.1:73000")
        with pytest.raises(InvalidArgument, match="host:port"):
            members.client().call("Admin", "AddMember", wrong_request)
        status = members.status_of(members.leader())
        assert {found.id: found.address for found in status.members}[2] == second.address
        assert status.level_max == LEVEL_MAX


def move(member: Member, moved: dict[str, str]) -> None:
    """Writes new addresses for old ones into the file of a stopped member."""
    text = member.config.read_text()
    for old, new in moved.items():
        text = text.replace(f'"{old}"', f'"{new}"')
    member.config.write_text(text)
    member.address = moved[member.address]


@pytest.mark.full
def test_member_that_moved_is_found_by_the_others(three: Members) -> None:
    leader = three.leader()
    moving = next(member for member in three.members if member.id != leader.id)
    (port,) = free_ports(1)
    moving.stop()
    move(moving, {moving.address: f"127.0.0.1:{port}"})
    moving.start()
    wait_until("its new address", lambda: members_of(three)[moving.id].address == moving.address)
    three.client().create_tenant("afterwards")
    three.wait_applied(three.status_of(three.leader()).applied_index)


@pytest.mark.full
def test_members_that_all_moved_at_once_find_one_another_by_their_files(three: Members) -> None:
    three.leader()
    ports = free_ports(3)  # while the old ones are taken
    moved = {
        member.address: f"127.0.0.1:{port}"
        for member, port in zip(three.members, ports, strict=True)
    }
    for member in three.members:
        member.stop()
        move(member, moved)
    for member in three.members:
        member.start()
    expected = {member.id: member.address for member in three.members}
    wait_until(
        "the new addresses",
        lambda: {found.id: found.address for found in members_of(three).values()} == expected,
    )
    three.client().create_tenant("afterwards")


@pytest.mark.full
def test_member_that_lagged_behind_the_log_gets_a_snapshot(tmp_path: Path) -> None:
    with Members(tmp_path, 3, SHORT_LOG) as members:
        leader = members.leader()
        lagging = next(m for m in members.members if m.id != leader.id)
        lagging.kill()
        names = fill(members, 200)
        lagging.start()
        members.wait_applied(members.status_of(members.leader()).applied_index)
        assert spaces_at(members, lagging) == names
        assert list((lagging.data / "state").glob("checkpoint-*")), "it installed a checkpoint"


@pytest.mark.full
def test_member_killed_while_it_installs_a_snapshot(tmp_path: Path) -> None:
    with Members(tmp_path, 3, SHORT_LOG) as members:
        leader = members.leader()
        lagging = next(m for m in members.members if m.id != leader.id)
        lagging.kill()
        names = fill(members, 300)
        for _ in range(3):
            lagging.start()
            wait_until("the snapshot to begin", lambda: _receives(lagging))
            lagging.kill()
        lagging.start()
        members.wait_applied(members.status_of(members.leader()).applied_index)
        assert spaces_at(members, lagging) == names


def _receives(member: Member) -> bool:
    folder = member.data / "state"
    return any(folder.glob("incoming-*")) or any(folder.glob("checkpoint-*"))


@pytest.mark.full
def test_restart_continues_from_compacted_log(tmp_path: Path) -> None:
    with Members(tmp_path, 1, SHORT_LOG) as members:
        members.leader()
        names = fill(members, 180)
        (only,) = members.members
        assert only.stop() == 0
        only.start()
        wait_until("a leader", members.leader)
        assert spaces_at(members, only) == names


def test_data_folder_of_another_member_is_refused(tmp_path: Path) -> None:
    with Members(tmp_path, 1) as members:
        members.leader()
        (only,) = members.members
        only.stop()
        only.config.write_text(only.config.read_text().replace("id = 1", "id = 7"))
        only.start()
        assert only.wait() == 2
        assert "belongs to member 1" in only.log.read_text()


@pytest.mark.full
def test_data_folder_in_use_is_said_in_one_sentence(tmp_path: Path) -> None:
    with Members(tmp_path, 1) as members:
        members.leader()
        (only,) = members.members
        text = only.config.read_text().replace(f'"{only.address}"', '"127.0.0.1:0"', 1)
        config = tmp_path / "second.toml"
        config.write_text(text)
        ended = subprocess.run(
            [sys.executable, "-m", "holdfast_metanode", "--config", str(config)],
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        assert ended.returncode == 2
        (said,) = ended.stderr.splitlines()
        assert "is in use by another member: give each member a folder of its own" in said
