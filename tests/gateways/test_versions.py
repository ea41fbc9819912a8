"""`holdfast status` shows the version of every daemon."""

import json
from contextlib import closing

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.runtime.announcer import Announcer
from holdfast_kvstore.version import VERSION
from tests.support.client.command_runner import runner

pytestmark = pytest.mark.process
WAIT_S = 120


def test_every_kind_of_gateway_is_listed_with_its_version(served, tmp_path):
    expected = {(name, served.gateway_address(name), VERSION) for name in served.gateways}

    def are_listed():
        found = served.admin.status().gateways
        return expected <= {(it.protocol, it.gateway.address, it.version) for it in found}

    wait_for("the announcements", are_listed, WAIT_S)
    run = runner(served, tmp_path / "context.toml")
    assert expected <= {tuple(line.split("\t")) for line in run("status").stdout.splitlines()}
    listed = json.loads(run("status", "--json").stdout)["gateways"]
    assert expected <= {(it["protocol"], it["address"], it["version"]) for it in listed}


@pytest.mark.full
def test_nodes_show_their_versions_and_a_stopped_gateway_leaves_the_list(tmp_path):
    with holdfast.local(metadata_nodes=3, data_nodes=2, arena_mib=16, serve=["grpc"]) as local:
        run = runner(local, tmp_path / "context.toml")

        def versions():
            found = json.loads(run("status", "--json").stdout)
            return [
                it["version"] for kind in ("members", "nodes", "gateways") for it in found[kind]
            ]

        wait_for("the versions", lambda: versions() == [VERSION] * 6, WAIT_S)
        assert run("status").stdout.count(f"\t{VERSION}\n") == 6
        local.gateways["grpc"].stop()
        wait_for("the shorter list", lambda: not local.admin.status().gateways, WAIT_S)


def test_a_refused_token_stops_only_a_gateway_that_must_be_listed(served):
    with closing(holdfast.GatewayClient(served.address, lambda: "wrong")) as client:
        with pytest.raises(holdfast.Unauthenticated):
            Announcer("sql", is_required=True).begin(client, "127.0.0.1:1", tls=False)
        announcer = Announcer("s3")
        announcer.begin(client, "127.0.0.1:1", tls=False)
        with pytest.raises(holdfast.Unauthenticated):
            announcer.work()
        assert announcer.retry_s == 60
    assert "127.0.0.1:1" not in [it.gateway.address for it in served.admin.status().gateways]
