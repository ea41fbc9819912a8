"""Real members whose stores are damaged while they run, or while they are stopped."""

from __future__ import annotations

from contextlib import closing

import pytest

import holdfast
from holdfast_metanode.state import tables
from holdfast_metanode.store import LmdbStore
from holdfast_native import RaftLog
from tests.support.live_folders import files_below
from tests.support.metanode.member_processes import wait_until
from tests.support.metanode.store_damage import flip
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process
RIGHT = b'{"account": "1111111"}'
RAFT = "\n[raft]\ncompact_entries = 10\nkeep_entries = 0\nverify_interval_s = {}\n"


def fill(local, verify_interval_s):
    for member in local.members:
        with member.config_path.open("a") as config:
            config.write(RAFT.format(verify_interval_s))
        member.restart()
    local.wait_for_members()
    with connect(local) as client:
        volume = client.volume("data", create=True)
        volume.put("pay.json", RIGHT, metadata={name: name for name in "abcdefgh"})
        for number in range(30):
            volume.put(f"other/{number}", b"x")
    for member in local.members:
        wait_until("a checkpoint with the file", lambda it=member: is_checkpointed(it))


def connect(local):
    return holdfast.connect(local.address, tenant=local.tenant, key=local.key, timeouts=PATIENT)


def state_of(member):
    return member.config_path.parent / "state"


def files(member, kind):
    return files_below(state_of(member), f"{kind}-*/data.mdb")


def is_checkpointed(member):
    try:
        return any(RIGHT in path.read_bytes() for path in files(member, "checkpoint"))
    except FileNotFoundError:
        return False


def problems(local):
    return {problem.check: problem.found for problem in local.admin.status().problems}


def wait_for_repair(local, text):
    wait_until(text, lambda: any(text in found for found in problems(local).values()))


def lead(local, member_id):
    def leads():
        local.admin.transfer_leader(member_id)
        return local.admin.status().leader_id == member_id

    wait_until(f"member {member_id} to lead", leads)


def read(local, path="pay.json"):
    with connect(local) as client:
        return client.volume("data").get(path)


@pytest.mark.full
def test_members_repair_a_damaged_row_that_a_write_replaces():
    with holdfast.local(arena_mib=16, flash_mib=64, metadata_nodes=3) as local:
        fill(local, verify_interval_s=2)
        lead(local, 1)
        for member_id in (2, 1):
            member = local.members[member_id - 1]
            wait_until("the file", lambda it=member: RIGHT in files(it, "live")[0].read_bytes())
            pid = member.pid
            flip(files(member, "live")[0], RIGHT)
            with connect(local) as client:
                client.volume("data").put("pay.json", RIGHT)
            wait_for_repair(local, f"member {member_id} has repaired itself: its live state")
            assert member.running and member.pid == pid
        assert read(local) == RIGHT


@pytest.mark.full
def test_members_repair_themselves():
    layout = holdfast.LocalLayout(arena_mib=32, durable_flash=True, metadata_nodes=3)
    with holdfast.LocalCluster(layout) as local:
        fill(local, verify_interval_s=2)
        first, second, third = local.members
        assert problems(local).keys() <= {"backup"}  # This cluster takes none.

        lead(local, 1)
        flip(files(first, "live")[0], RIGHT)
        with connect(local) as client:
            client.volume("data").copy("pay.json", "paid.json")
        wait_for_repair(local, "member 1 has repaired itself: its live state")

        second.stop()
        for path in files(second, "live") + files(second, "checkpoint"):
            flip(path, RIGHT)
        second.start()
        wait_for_repair(local, "member 2 has repaired itself: its state and its checkpoint")

        third.stop()
        folder = files(third, "live")[0].parents[1]
        with closing(RaftLog.open(folder.parent / "raft")) as log:
            term = log.recovered().term
        with closing(LmdbStore(folder, 1 << 30)) as store, store.write() as writer:
            writer.put(tables.TENANT_NAMES + b"stray", bytes(4))
        third.start()
        wait_for_repair(local, "member 3 has repaired itself: its state differed")

        for member_id in (1, 2, 3):
            lead(local, member_id)
            assert read(local, "paid.json") == RIGHT
        wait_until("agreement", lambda: "metadata_diverged" not in problems(local))
        third.stop()
        with closing(RaftLog.open(folder.parent / "raft")) as log:
            assert log.recovered().term >= term
        with closing(LmdbStore(folder, 1 << 30)) as store, store.read() as reader:
            assert reader.get(tables.TENANT_NAMES + b"stray") is None


def test_the_only_member_repairs_one_copy_and_refuses_a_row_damaged_in_both():
    with holdfast.LocalCluster(holdfast.LocalLayout(arena_mib=32, durable_flash=True)) as local:
        fill(local, verify_interval_s=3600)
        (member,) = local.members
        flip(files(member, "live")[0], RIGHT)
        assert read(local) == RIGHT
        assert "metadata_repaired" in problems(local)

        member.stop()
        for path in files(member, "live") + files(member, "checkpoint"):
            flip(path, RIGHT)
        member.start()
        wait_until("the report", lambda: "metadata_damaged" in problems(local))
        with pytest.raises(holdfast.HoldfastError, match="holdfast backup restore"):
            read(local)
        assert read(local, "other/3") == b"x"
        assert files_below(state_of(member), "damaged-live/data.mdb")
