"""`holdfast status` lists the background jobs of every daemon."""

import json
import time
from contextlib import closing

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.exit_codes import ExitCode
from holdfast_kvstore.security.bearer import GATEWAY_TOKEN
from holdfast_kvstore.security.secret import load_secret
from holdfast_proto.gateway_pb2 import GatewayAnnouncement, LiveGateway
from holdfast_proto.jobs_pb2 import JobReport
from tests.support.client.command_runner import runner

WAIT_S = 120


@pytest.fixture(scope="module")
def local(daemons):
    with holdfast.local(metadata_nodes=3, data_nodes=1, arena_mib=16) as running:
        yield running


def announce(local, *jobs):
    token = GATEWAY_TOKEN.issue(load_secret(f"file:{local.secret_path}"), int(time.time()), 3600)
    gateway = LiveGateway(instance="one", address="127.0.0.1:1")
    with closing(holdfast.GatewayClient(local.address, lambda: token, WAIT_S)) as client:
        return client.announce(GatewayAnnouncement(protocol="s3", gateway=gateway, jobs=jobs))


def test_nodes_report_their_jobs_and_followers_stand_by(local, tmp_path):
    run, began_ms = runner(local, tmp_path / "context.toml"), 1000 * time.time()

    def jobs_of_all():
        jobs = json.loads(run("status", "--json").stdout)["jobs"]
        recent = {it["daemon"] for it in jobs if (it["last_run_at_ms"] or 0) > began_ms}
        return len(recent) == 4 and jobs

    jobs = wait_for("the reports", jobs_of_all, WAIT_S)
    assert sorted(it["state"] == "standby" for it in jobs if it["name"] == "reconcile") == [0, 1, 1]
    assert any(it["daemon"].startswith("datanode") and it["name"] == "expire" for it in jobs)
    plain = local.admin.status()
    assert not plain.daemon_jobs
    assert not plain.nodes[0].load.jobs
    run("status", "--jobs", "--watch", expect=ExitCode.USAGE)


def test_the_error_of_a_gateways_job_is_shown(local, tmp_path):
    run = runner(local, tmp_path / "context.toml")
    job = JobReport(
        name="sweep", state="failing", errors=2, last_error="OSError: full", last_error_at_ms=1
    )
    row = "gateway s3 127.0.0.1:1\tsweep\tfailing\t-\t2\t1970-01-01 00:00:00 OSError: full"
    wait_for(
        "the row", lambda: announce(local, job) and row in run("status", "--jobs").stdout, WAIT_S
    )


def test_a_gateway_stays_listed_if_the_leader_refuses_its_jobs(local):
    listed = announce(local, *[JobReport(last_error="x" * 200)] * 100)
    assert [it.instance for it in listed.gateways] == ["one"]
