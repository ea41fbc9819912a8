"""Sick metadata nodes, dead gateways and sites that are down, as an operator sees them."""

import json
from contextlib import suppress

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.exit_codes import ExitCode
from tests.metanode.test_process_clocks import MovableClock
from tests.support.client.command_runner import runner
from tests.support.faults.stutter import stuttering
from tests.support.gateways.console_user import User, admin_token
from tests.support.gateways.processes import gateway_processes
from tests.support.monitored_cluster import repeating, scrape, serve_metrics
from tests.support.patience import PATIENT
from tests.support.sites.group import SiteGroup

pytestmark = [pytest.mark.process, pytest.mark.full]
WAIT_S = 120
AILMENT = "holdfast_metanode_ailment"
CHECKS = {"sick_member", "gateway_dead", "gateway_clock", "site_down"}


class Operator:
    """Watches a cluster that serves the console."""

    def __init__(self, local, folder):
        self.local, self.run = local, runner(local, folder / "context.toml")
        self._metrics = serve_metrics(local)[: len(local.members)]

    def found(self):
        """Returns the text of the leader's ailments, or None if there is no leader."""
        with suppress(holdfast.Unavailable, holdfast.DeadlineExceeded):
            if (status := self.local.admin.status()).leader_id:
                return " ".join(it.found for it in status.problems if it.check in CHECKS)
        return None

    def sees(self, subject, cause, words):
        """Waits until `status`, `doctor`, the console and the metrics all name an ailment."""
        console = User(self.local, admin_token(self.local))

        def is_named(text):
            return any(subject in it and words in it for it in text.lower().splitlines())

        wait_for(f"a report of {subject}", lambda: is_named(self.found() or ""), WAIT_S)
        assert is_named(self.run("status", expect=ExitCode.UNHEALTHY).stdout)
        assert is_named(self.run("doctor", expect=ExitCode.UNHEALTHY).stdout)
        findings = console("GET cluster")["findings"]
        assert any(is_named(it["problem"]) for it in findings if it["severity"] == "critical")
        leader = self._metrics[self.local.admin.status().leader_id - 1]
        assert scrape(leader)(AILMENT, subject=subject, cause=cause) == 1

    def sees_health(self):
        wait_for("the end of the reports", lambda: self.found() == "", WAIT_S)
        wait_for("health", lambda: '"healthy": true' in self._status_json(), WAIT_S)
        for each in self._metrics:
            wait_for("no series", lambda it=each: scrape(it)(AILMENT) is None, WAIT_S)

    def _status_json(self):
        return json.dumps(json.loads(self.run("status", "--json", expect=None).stdout))


def layout(**settings):
    return holdfast.LocalLayout(arena_mib=64, flash_mib=64, down_after_ms=60_000, **settings)


def leader_of(local):
    def look():
        with suppress(holdfast.Unavailable, holdfast.DeadlineExceeded):
            return local.admin.status().leader_id

    return wait_for("a leader", look, WAIT_S)


def open_volume(local, address, timeouts):
    with holdfast.connect(address, tenant=local.tenant, key=local.key, timeouts=timeouts) as one:
        one.volume("data")


@pytest.mark.heavy
def test_a_stuttering_leader_hands_over_and_turns_clients_away(tmp_path):
    with holdfast.LocalCluster(layout(metadata_nodes=3, serve=["console"])) as local:
        operator, sick = Operator(local, tmp_path), leader_of(local)
        address = local.address.split(",")[sick - 1]
        with local.connect(timeouts=PATIENT) as cluster:
            volume = cluster.volume("data", create=True)
            with (
                stuttering(local.members[sick - 1].pid, paused_s=0.25),
                repeating(lambda: volume.put("file", b"x")),
            ):
                wait_for("the handover", lambda: leader_of(local) != sick, WAIT_S)
                assert "handing the leadership over" in local.members[sick - 1].log_path.read_text()
                operator.sees(f"metadata node {sick}", "paused", "stands still")
                with pytest.raises(holdfast.Unavailable, match=f"metadata node {sick} is sick"):
                    open_volume(local, address, holdfast.Timeouts(metadata_s=3))
                assert leader_of(local) != sick
        operator.sees_health()
        open_volume(local, address, PATIENT)


@pytest.mark.heavy
def test_a_member_that_hangs_is_reported(tmp_path):
    with holdfast.LocalCluster(layout(metadata_nodes=3, serve=["console"])) as local:
        operator, sick = Operator(local, tmp_path), leader_of(local)
        local.members[sick - 1].pause()
        operator.sees(f"metadata node {sick}", "unresponsive", "does not respond")
        local.members[sick - 1].resume()
        operator.sees_health()


@pytest.mark.heavy
def test_a_dead_gateway_is_reported_by_each_leader_until_it_is_replaced_or_retired(tmp_path):
    with holdfast.LocalCluster(layout(metadata_nodes=3, serve="console,s3,grpc,kafka")) as local:
        operator = Operator(local, tmp_path)
        wait_for("the gateways", lambda: len(local.admin.status().gateways) >= 3, WAIT_S)
        local.gateways["kafka"].stop()
        for name in ("s3", "grpc"):
            local.gateways[name].kill()
        s3, grpc = (f"{it} gateway {local.gateway_address(it)}" for it in ("s3", "grpc"))
        operator.sees(s3, "dead", "has died")
        (leader := local.leader()).kill()
        leader.start()
        operator.sees(grpc, "dead", "has died")
        assert "kafka" not in operator.found()
        with gateway_processes(local, tmp_path, s3=["--workers", "1"]):
            wait_for("the replacement", lambda: s3 not in (operator.found() or s3), WAIT_S)
            operator.run("gateway", "forget", "nowhere:1", expect=ExitCode.NOT_FOUND)
            operator.run("gateway", "forget", local.gateway_address("grpc"))
            (leader := local.leader()).kill()
            leader.start()
            operator.sees_health()


def test_a_gateway_with_a_wrong_clock_is_reported(tmp_path):
    with holdfast.LocalCluster(layout(serve="console,s3")) as local:
        operator, subject = Operator(local, tmp_path), f"s3 gateway {local.gateway_address('s3')}"
        clock = MovableClock(local.gateways["s3"], -12 * 3600).start()
        operator.sees(subject, "clock_behind", " s behind")
        clock.shift(90)
        operator.sees(subject, "clock_ahead", " s ahead")
        clock.shift(0)
        operator.sees_health()


def test_a_site_that_is_down_is_reported(tmp_path):
    with SiteGroup({"here": layout(serve=["console"]), "there": layout()}) as sites:
        operator = Operator(sites.clusters["here"], tmp_path)
        sites.cut("there")
        operator.sees("site there", "unreachable", "is not reachable")
        sites.clusters["here"].gateways["site"].stop()
        operator.sees("site there", "own_gateway_down", "did not respond")
        sites.clusters["here"].gateways["site"].start()
        sites.heal()
        operator.sees_health()
