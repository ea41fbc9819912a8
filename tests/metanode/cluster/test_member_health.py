"""The rule by which members call a voter sick."""

from __future__ import annotations

import pytest

from holdfast_metanode.cluster.member_health import MemberHealth
from holdfast_proto.members_pb2 import Vitals

WELL = Vitals(paused_share=0.01, sync_s=0.002)
PAUSED = Vitals(paused_share=0.85, sync_s=0.002)
SLOW, HUNG = Vitals(sync_s=0.4), Vitals(sync_s=20)
OLD_RELEASE, TIMES_OUT, DOWN = None, "times out", "down"


class Judge:
    def __init__(self):
        self.health, self.now_ms = MemberHealth(), 1_000_000
        self.health.judge((), self.now_ms)

    def after(self, seconds, *voters):
        """Returns the sick voters, once the voters 1, 2 and so on have been like this."""
        for _ in range(seconds):
            self.now_ms += 1000
            for number, found in enumerate(voters, 1):
                if found is TIMES_OUT:
                    self.health.note_timeout(number, self.now_ms)
                elif found is not DOWN:
                    self.health.hear(number, found, self.now_ms)
            self.health.judge(range(1, len(voters) + 1), self.now_ms)
        return self.health.sick


@pytest.mark.parametrize(
    ("vitals", "cause"),
    [(PAUSED, "paused"), (SLOW, "disk_slow"), (HUNG, "disk_hung"), (TIMES_OUT, "unresponsive")],
)
def test_a_lasting_fault_is_a_sickness_and_recovery_takes_as_long(vitals, cause):
    judge = Judge()
    assert judge.after(9, vitals, WELL, WELL) == {}
    assert judge.health.healthy == {2, 3}
    assert judge.after(1, vitals, WELL, WELL) == {1: cause}
    assert judge.after(600, vitals, WELL, WELL) == {1: cause}
    assert judge.after(9, WELL, WELL, WELL) == {1: cause}
    assert judge.health.healthy == {2, 3}
    assert judge.after(1, WELL, WELL, WELL) == {}
    assert judge.health.healthy == {1, 2, 3}


@pytest.mark.parametrize(
    "voters",
    [
        (PAUSED, PAUSED, PAUSED),
        (PAUSED, Vitals(paused_share=0.3), Vitals(paused_share=0.4)),
        (SLOW, SLOW, Vitals(sync_s=0.15)),
        (Vitals(paused_share=0.25, sync_s=0.08), WELL, WELL),
        (WELL, SLOW, SLOW, SLOW, SLOW),
        (PAUSED,),
        (WELL, DOWN, WELL),
        (WELL, OLD_RELEASE, OLD_RELEASE),
        (SLOW, OLD_RELEASE, OLD_RELEASE),
    ],
)
def test_nobody_is_sick_without_being_far_worse_than_the_others(voters):
    assert Judge().after(600, *voters) == {}


def test_with_two_of_three_sick_only_the_third_may_lead():
    judge = Judge()
    assert judge.after(10, PAUSED, SLOW, WELL) == {1: "paused", 2: "disk_slow"}
    assert judge.health.healthy == {3}


def test_a_member_without_vitals_is_not_known_to_be_healthier():
    judge = Judge()
    assert judge.after(10, PAUSED, OLD_RELEASE, WELL) == {1: "paused"}
    assert judge.health.healthy == {3}
    judge.after(5, PAUSED, OLD_RELEASE, DOWN)
    assert not judge.health.healthy


def test_a_fault_that_comes_and_goes_does_not_change_the_verdict():
    judge = Judge()
    for verdict in ({}, {1: "paused"}):
        for _ in range(50):
            assert judge.after(6, PAUSED, WELL, WELL) == verdict
            assert judge.after(6, WELL, WELL, WELL) == verdict
        judge.after(10, PAUSED, WELL, WELL)


def test_a_judge_that_stood_still_does_not_convict_at_once():
    judge = Judge()
    judge.after(1, WELL, TIMES_OUT, WELL)
    judge.now_ms += 60_000
    assert judge.after(1, PAUSED, TIMES_OUT, TIMES_OUT) == {}


def test_the_pause_between_handovers_grows_and_ends_after_a_calm():
    health = MemberHealth()
    times_s = [it for it in range(2400) if health.begin_handover(1000 * it)]
    assert times_s == [0, 15, 45, 105, 225, 465, 945, 1545, 2145]
    assert [it for it in range(4000, 4020) if health.begin_handover(1000 * it)] == [4000, 4015]
