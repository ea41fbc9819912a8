"""Real daemons whose time of day is shifted, one process at a time."""

import os
import subprocess
import sys
import time
from contextlib import suppress

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.faults.clock import ShiftedClock
from tests.support.metanode.backups import cluster, restore, run
from tests.support.patience import PATIENT

pytestmark = [pytest.mark.process, pytest.mark.slow]

HOUR_S = 3600
MONTH_S = 720 * HOUR_S
DATA = os.urandom(4 << 20)
SHIFTED_CLOCK = """
import os, sys, time
real, path = time.time_ns, os.path.join(os.path.dirname(__file__), "shift")
time.time_ns = lambda: real() + int(os.readlink(path)) * 10**9
# gRPC computes deadlines in Python, and compares them with the real clock in C.
is_grpc = lambda: sys._getframe(2).f_globals.get("__name__", "").startswith("grpc")
time.time = lambda: (real() if is_grpc() else time.time_ns()) / 1e9
"""


class MovableClock:
    """The time of day of one daemon, from its next `start` on."""

    def __init__(self, daemon, seconds=0):
        self.daemon, self.folder = daemon, daemon.config_path.parent / "shifted"
        self.folder.mkdir()
        (self.folder / "sitecustomize.py").write_text(SHIFTED_CLOCK)
        self.shift(seconds)

    def shift(self, seconds):
        (self.folder / "next").symlink_to(str(seconds))
        (self.folder / "next").replace(self.folder / "shift")

    def start(self, *, after_reboot=False):
        self.daemon.stop()
        if after_reboot:
            (self.daemon.config_path.parent / "state/clock.json").unlink()
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("PYTHONPATH", str(self.folder))
            self.daemon.start()
        return self


def wait_for_problems(local, *checks, naming=""):
    def are_reported():
        with suppress(holdfast.Unavailable, holdfast.DeadlineExceeded):
            problems = [it for it in local.admin.status().problems if it.check.startswith("clock")]
            is_named = naming in " ".join(it.found for it in problems)
            return is_named and {it.check for it in problems} == set(checks)

    wait_for(f"the problems {checks} with {naming!r}", are_reported, 60)


def ahead_s(volume):
    return volume.put("now", b"x").mtime_ns / 1e9 - time.time()


def wait_for_collection(local):
    def is_freed():
        nodes = local.admin.list_nodes().nodes
        return sum(node.load.durable_used_bytes for node in nodes) < len(DATA) / 2

    wait_for("the collection", is_freed, 60)


def read_with(local, key):
    with holdfast.connect(local.address, key=key.token, timeouts=PATIENT) as limited:
        return limited.volume("data").get("now")


def check_short_lived_key(local, client):
    key = client.keys.create(expires_in=900)
    with holdfast.connect(local.address, key=key.token, timeouts=PATIENT) as limited:
        limited.volume("data").put("by-key", DATA[:100_000])
    assert client.volume("data").get("by-key") == DATA[:100_000]


def test_one_wrong_clock_is_reported_and_changes_nothing():
    with cluster() as local, local.connect(timeouts=PATIENT) as client:
        volume = client.volume("data", create=True)
        member, node = MovableClock(local.members[0]), MovableClock(local.data_nodes[0])
        old = client.keys.create(expires_in=900)
        for clock, name, seconds in [
            (member, "this metadata node", MONTH_S),
            (member, "this metadata node", -MONTH_S),
            (node, "data node 1", MONTH_S),
            (node, "data node 1", -MONTH_S),
        ]:
            clock.shift(seconds)
            clock.start()
            wait_for_problems(local, "clock_skew", naming=f"{name} is 259")
            local.wait_for_nodes(1)
            assert abs(ahead_s(volume)) < HOUR_S
            check_short_lived_key(local, client)
            assert read_with(local, old) == b"x"
            clock.shift(0)
            wait_for_problems(local)


@pytest.mark.full
def test_a_running_data_node_keeps_a_member_from_taking_a_wrong_time_after_a_reboot():
    with cluster() as local, local.connect(timeouts=PATIENT) as client:
        volume = client.volume("data", create=True)
        local.members[0].stop()
        node = local.data_nodes[0]
        wait_for("the silence", lambda: "accepted PeerTicket" in node.log_tail(), 60)
        clock = MovableClock(local.members[0], MONTH_S).start(after_reboot=True)
        # The member has no time but its own, so it refuses the operator's signature for `status`.
        log = local.members[0].log_path
        wait_for("the vote", lambda: "data node 1 is 259" in log.read_text(), 60)
        assert "a problem has ended" not in log.read_text().rpartition('"listening"')[2]
        clock.shift(0)
        assert abs(ahead_s(volume)) < HOUR_S


@pytest.mark.full
def test_a_follower_that_boots_with_a_wrong_clock_leads_with_the_right_time():
    with cluster(metadata_nodes=3) as local, local.connect(timeouts=PATIENT) as client:
        volume = client.volume("data", create=True)
        index = next(at for at, it in enumerate(local.members) if it is not local.leader())
        clock = MovableClock(local.members[index], MONTH_S).start(after_reboot=True)
        wait_for_problems(local, "clock_skew", naming=f"metadata node {index + 1} is 259")
        local.wait_for_members()
        local.admin.transfer_leader(index + 1)
        wait_for_problems(local, "clock_skew", naming="this metadata node is 259")
        assert abs(ahead_s(volume)) < HOUR_S
        clock.shift(-MONTH_S)
        wait_for_problems(local, "clock_skew", naming="behind")
        assert abs(ahead_s(volume)) < HOUR_S
        check_short_lived_key(local, client)


@pytest.mark.full
def test_a_month_passes_if_all_clocks_say_so_and_an_operator_can_take_it_back():
    with cluster() as local, local.connect(timeouts=PATIENT) as client:
        volume = client.volume("data", create=True)
        key = client.keys.create(expires_in=HOUR_S)
        volume.put("garbage", DATA)
        clocks = [MovableClock(it, MONTH_S) for it in (*local.members, *local.data_nodes)]
        local.data_nodes[0].stop()
        clocks[0].start(after_reboot=True)
        with pytest.raises(holdfast.Unauthenticated, match="expired"):
            read_with(local, key)
        clocks[1].start()
        assert abs(ahead_s(volume) - MONTH_S) < HOUR_S

        local.data_nodes[0].stop()
        for clock in clocks:
            clock.shift(0)
            clock.start()
        wait_for_problems(local, "clock_ahead")
        volume.delete("garbage")
        assert "clock confirm" in run(local, "status", status=6)
        assert "was set back by 259" in run(local, "clock", "confirm", "--yes")
        wait_for_problems(local)
        assert abs(ahead_s(volume)) < HOUR_S
        check_short_lived_key(local, client)
        wait_for_collection(local)


@pytest.mark.full
def test_backups_and_the_revocation_of_keys_work_after_the_time_was_set_back(tmp_path):
    with cluster() as local, local.connect(timeouts=PATIENT) as client:
        path = local.members[0].config_path
        config = path.read_text()
        path.write_text(f'{config}[backup]\ndirectory = "{tmp_path}"\ninterval_s = 2\nkeep_s = 400')
        volume = client.volume("data", create=True)
        clocks = [MovableClock(it, MONTH_S) for it in (*local.members, *local.data_nodes)]

        def newest_ms():
            return max((it.created_at_ms for it in local.admin.status().backups), default=0)

        local.data_nodes[0].stop()
        clocks[0].start(after_reboot=True)
        clocks[1].start()
        assert ahead_s(volume) > MONTH_S / 2
        key = client.keys.create()
        wait_for("a backup", lambda: len(list(tmp_path.glob("*.hfb"))), 60)
        local.data_nodes[0].stop()
        for clock in clocks:
            clock.shift(0)
            clock.start()
        wait_for_problems(local, "clock_ahead")
        run(local, "clock", "confirm", "--yes")
        confirmed_ms = newest_ms()
        wait_for("another backup", lambda: newest_ms() > confirmed_ms, 60)
        assert read_with(local, key) == b"x"
        path.write_text(config)
        clocks[0].start()
        local.admin.backups.create(tmp_path / "backup")
        restore(local, tmp_path / "backup")
        run(local, "backup", "revoke-keys", "--yes")
        with pytest.raises(holdfast.Unauthenticated):
            read_with(local, key)


WRITER = """
import os, sys, holdfast
with holdfast.connect(sys.argv[1], key=os.environ["KEY"]) as client:
    sys.stdin.read()
    client.volume("data").put("file", bytes(100_000))
"""


def test_a_clock_that_is_ahead_gives_no_stamps_that_data_nodes_refuse(tmp_path):
    """The leader deletes garbage through the same native client, and writers follow its stamps."""
    clock = ShiftedClock(tmp_path)
    with cluster() as local, local.connect(timeouts=PATIENT) as client:
        volume = client.volume("data", create=True)
        environment = os.environ | clock.environment | {"KEY": client.keys.create().token}
        command = [sys.executable, "-c", WRITER, local.address]
        with (
            subprocess.Popen(command, env=environment, stdin=subprocess.PIPE) as writer,
            clock.shifted(writer.pid, MONTH_S),
        ):
            writer.communicate(timeout=120)
        assert (writer.returncode, clock.was_read()) == (0, True)
        assert volume.get("file") == bytes(100_000)
