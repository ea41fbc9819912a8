"""The cluster's time at one member, on simulated machines."""

from dataclasses import dataclass

import pytest

from holdfast_kvstore.errors import FailedPrecondition, Unavailable
from holdfast_metanode.cluster_clock import ClusterClock

START_MS = 1_800_000_000_000
HOUR_MS = 3_600_000
MONTH_MS = 720 * HOUR_MS
PAUSE_MS = 60_000
JUMPS = [MONTH_MS, HOUR_MS, 30_000, -30_000, -HOUR_MS, -MONTH_MS]


@dataclass
class Machine:
    true_ms: int = START_MS
    booted_at_ms: int = START_MS - 1000
    error_ms: int = 0
    boot_id: str = "here"

    def boot_ms(self):
        return self.true_ms - self.booted_at_ms

    monotonic_ms = boot_ms

    def unix_ms(self):
        return self.true_ms + self.error_ms


class Member:
    """A member, and the machine and the error of each other process of its cluster."""

    def __init__(self, folder, machines):
        self.path, self.machine = folder / "clock.json", Machine()
        self.machines, self.errors_ms = machines, [0] * len(machines)
        self.state_ms = 0
        self.restart()
        self.run(1)

    def restart(self):
        self.clock = ClusterClock(self.machine, self.path, PAUSE_MS)
        self.clock.note_state(self.state_ms)
        self.clock.review(1 + len(self.machines))

    def reboot(self, after_ms):
        self.state_ms = self.clock.unix_ms()
        self.machine.true_ms += after_ms
        self.machine.booted_at_ms, self.machine.boot_id = self.machine.true_ms - 1000, "again"
        self.machines = [name.replace("here", "again") for name in self.machines]
        self.restart()

    def run(self, seconds):
        for _ in range(2 * seconds):
            self.machine.true_ms += 500
            for number, error_ms in enumerate(self.errors_ms):
                if error_ms is not None:
                    told_ms = self.machine.true_ms + error_ms
                    self.clock.hear(f"node {number}", self.machines[number], told_ms)
            self.clock.review(1 + len(self.machines))

    @property
    def error_ms(self):
        return self.clock.unix_ms() - self.machine.true_ms


@pytest.mark.parametrize("jump_ms", JUMPS)
@pytest.mark.parametrize("machines", [["here"], ["other"], ["here", "here", "b", "c"]], ids=str)
@pytest.mark.parametrize("restarts", [False, True])
def test_its_own_wrong_clock_never_moves_the_time(tmp_path, jump_ms, machines, restarts):
    member = Member(tmp_path, machines)
    member.machine.error_ms = jump_ms
    if restarts:
        member.restart()
    member.run(300)
    assert (member.error_ms, member.clock.may_delete) == (0, True)
    assert member.clock.skews_ms()["this metadata node"] == jump_ms


@pytest.mark.parametrize("jump_ms", JUMPS)
def test_the_many_processes_of_one_machine_have_one_vote(tmp_path, jump_ms):
    member = Member(tmp_path, ["big"] * 5 + ["small"])
    member.errors_ms[:5] = [jump_ms] * 5
    member.run(300)
    assert member.error_ms == 0


def test_a_member_that_hears_too_few_others_doubts_a_later_time_but_does_not_take_it(tmp_path):
    member = Member(tmp_path, ["b", "c"])
    member.errors_ms, member.machine.error_ms = [None, None], MONTH_MS
    member.run(300)
    assert not member.clock.may_delete
    with pytest.raises(Unavailable, match="agree on the time"):
        member.clock.require_certain()
    member.errors_ms = [0, None]
    member.run(1)
    assert (member.error_ms, member.clock.is_in_doubt) == (0, False)


@pytest.mark.parametrize("jump_ms", [MONTH_MS, -MONTH_MS])
def test_a_single_machine_rides_out_a_short_jump(tmp_path, jump_ms):
    member = Member(tmp_path, ["here"])
    member.machine.error_ms = member.errors_ms[0] = jump_ms
    member.run(25)
    assert member.error_ms == max(0, jump_ms), "keys expire by the later time"
    assert (member.clock.is_in_doubt, member.clock.may_delete) == (jump_ms > 0, False)
    member.machine.error_ms = member.errors_ms[0] = 0
    member.run(1)
    assert (member.error_ms, member.clock.may_delete) == (0, True)


@pytest.mark.parametrize(("machines", "seconds"), [(["here"], 31), (["b", "c"], 3)])
def test_paused_virtual_machines_catch_up_and_delete_after_a_pause(tmp_path, machines, seconds):
    member = Member(tmp_path, machines)
    member.machine.true_ms += MONTH_MS
    member.machine.booted_at_ms += MONTH_MS
    member.run(seconds)
    assert (member.error_ms, member.clock.is_in_doubt) == (0, False)
    member.restart()
    member.run(PAUSE_MS // 1000 - 2)
    assert not member.clock.may_delete
    member.run(2)
    assert member.clock.may_delete


def test_a_suspension_is_no_jump(tmp_path):
    member = Member(tmp_path, ["here"])
    member.machine.true_ms += MONTH_MS
    member.clock.review(2)
    assert (member.error_ms, member.clock.may_delete) == (0, True)


def test_a_cluster_that_was_off_for_a_month_goes_on_once_its_clocks_agree(tmp_path):
    member = Member(tmp_path, ["here"])
    member.reboot(MONTH_MS)
    assert (member.error_ms, member.clock.is_in_doubt) == (0, True)
    member.run(1)
    assert (member.error_ms, member.clock.is_in_doubt, member.clock.may_delete) == (0, False, False)
    member.run(PAUSE_MS // 1000)
    assert member.clock.may_delete


@pytest.mark.parametrize("jump_ms", [MONTH_MS, -MONTH_MS])
def test_a_member_that_boots_with_a_wrong_clock_takes_the_time_of_the_others(tmp_path, jump_ms):
    member = Member(tmp_path, ["b", "c"])
    member.machine.error_ms = jump_ms
    member.reboot(20_000)
    member.run(3)
    assert (member.error_ms, member.clock.may_delete) == (0, True)


def test_only_an_operator_breaks_a_tie_after_a_reboot(tmp_path):
    member = Member(tmp_path, ["other"])
    member.errors_ms = [MONTH_MS]
    member.reboot(HOUR_MS)
    member.run(300)
    assert member.clock.is_in_doubt
    with pytest.raises(FailedPrecondition, match="correct the clock"):
        member.clock.confirm(member.machine.true_ms + MONTH_MS)
    member.clock.confirm(member.machine.true_ms)
    member.run(1)
    assert (member.error_ms, member.clock.may_delete) == (0, True)


def test_the_time_follows_slow_corrections_that_all_clocks_make(tmp_path):
    member = Member(tmp_path, ["b", "c"])
    for step in range(1, 201):
        member.machine.error_ms = -500 * step
        member.errors_ms = [-500 * step] * 2
        member.run(1)
        assert (member.error_ms, member.clock.may_delete) == (-500 * step, True)


def test_readings_that_were_delayed_do_not_set_the_time_back(tmp_path):
    member = Member(tmp_path, ["b", "c"])
    member.errors_ms = [-20_000] * 2
    member.run(1)
    assert member.error_ms == 0


@pytest.mark.parametrize("content", ["", "7", '["here", null, 0]', "\0" * 40])
def test_a_damaged_file_counts_as_a_reboot(tmp_path, content):
    member = Member(tmp_path, ["other"])
    member.path.write_text(content)
    member.restart()
    assert member.clock.is_in_doubt
    member.run(1)
    assert (member.error_ms, member.clock.is_in_doubt) == (0, False)


def test_a_damaged_file_does_not_move_the_time(tmp_path):
    member = Member(tmp_path, ["here"])
    intact = member.path.read_bytes()
    for place in range(len(intact)):
        member.path.write_bytes(intact[:place] + bytes([intact[place] ^ 1]) + intact[place + 1 :])
        member.restart()
        assert member.error_ms == 0


@pytest.mark.parametrize("delay_ms", [-90, -10, 10, 90])
def test_a_delay_in_setting_the_time_does_not_last(tmp_path, delay_ms):
    member = Member(tmp_path, ["here"])
    member.clock = ClusterClock(member.machine, tmp_path / "new.json", PAUSE_MS)
    member.clock.follow(member.machine.true_ms + delay_ms)
    assert member.error_ms == delay_ms
    member.run(1)
    assert (member.error_ms, member.clock.may_delete) == (0, True)


def test_a_pause_between_reading_the_two_clocks_does_not_move_the_time(tmp_path):
    member = Member(tmp_path, ["here"])

    def unix_ms_after_a_pause():
        member.machine.true_ms += 10
        return member.machine.true_ms

    member.machine.unix_ms = unix_ms_after_a_pause
    member.run(1)
    assert member.error_ms == 0


@pytest.mark.parametrize("has_history", [False, True])
def test_deleting_pauses_if_the_time_is_set_before_a_log_is_replayed(tmp_path, has_history):
    machine = Machine()
    clock = ClusterClock(machine, tmp_path / "clock.json", PAUSE_MS)
    clock.has_history = has_history
    clock.review(1)
    assert (clock.is_set, clock.may_delete) == (True, not has_history)
    machine.true_ms += PAUSE_MS
    assert clock.may_delete
