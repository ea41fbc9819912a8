"""What members tell Prometheus, which knows no secret of the cluster."""

from __future__ import annotations

import re
import signal
from pathlib import Path

import pytest

from holdfast_metanode.metrics import METRICS
from tests.support.metanode.certificates import make_certificate
from tests.support.metanode.member_processes import Member, Members, wait_until

pytestmark = [pytest.mark.process, pytest.mark.slow]
SAMPLE = re.compile(r"^holdfast_metanode_(\S+) (\S+)$", re.MULTILINE)


def figures(member: Member) -> dict[str, float]:
    return {name: float(value) for name, value in SAMPLE.findall(member.figures())}


def leader_of(members: list[Member]) -> Member | None:
    return next((found for found in members if figures(found)["is_leader"]), None)


def test_loss_of_members_and_of_the_leader_shows(tmp_path: Path) -> None:
    make_certificate(tmp_path)
    pem, key = tmp_path / "tls.pem", tmp_path / "tls.key"
    files = f'certificate = "{pem}"\nkey = "{key}"\nca_file = "{pem}"'
    with Members(tmp_path, 3, tls=files, metrics=True) as members:
        for member in members.members:
            wait_until(f"member {member.id} to serve", member.ready.exists)
        leader = wait_until("a leader", lambda: leader_of(members.members))
        first, second = (member for member in members.members if member is not leader)

        wait_until("the cluster's founding", lambda: figures(second)["state_bytes"] > 0)
        seen = figures(leader)
        assert 0 < seen["certificate_days_left"] < 1 / 24
        assert 0 < seen["state_bytes"] < seen["state_bytes_max"]
        assert seen["disk_free_bytes"] > 0
        assert seen["term"] >= 1
        assert seen['data_nodes{state="up"}'] == 0

        def declared_as_served() -> bool:
            served = re.findall(r"^# TYPE holdfast_metanode_(\S+)", leader.figures(), re.MULTILINE)
            return {name.removesuffix("_total") for name in served} == {it.name for it in METRICS}

        wait_until("every declared metric", declared_as_served)
        wait_until(
            "a follower to have applied what the leader has",
            lambda: figures(second)["applied_index"] >= seen["applied_index"] > 0,
        )
        assert not any(name.startswith("member_") for name in figures(second))

        first.kill()
        # A member that is there is shown as 0 for a moment now and then: one look says nothing.
        reachable = [f'member_reachable{{id="{found.id}"}}' for found in (first, second)]
        wait_until(
            "the loss of a member to show",
            lambda: [figures(leader)[name] for name in reachable] == [0, 1],
        )
        leader.signal(signal.SIGKILL)
        wait_until("the loss of the leader to show", lambda: not figures(second)["leader_known"])
        assert second.stop() == 0


def test_an_address_in_use_ends_the_member_until_it_is_free(tmp_path: Path) -> None:
    with Members(tmp_path, 1) as members:
        (member,) = members.members
        members.leader()
        member.stop()
        text = member.config.read_text()
        member.config.write_text(f'{text}[metrics]\nlisten = "{member.address}"\n')
        member.start()
        assert member.wait() == 1
        assert f"metrics.listen {member.address}" in member.log.read_text()
