"""`holdfast validate` on a local cluster. tests/deploy validates deployed and broken ones."""

import json
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.exit_codes import ExitCode
from holdfast_gateways.fuse.mount_points import missing_requirement
from holdfast_proto.meta_pb2 import NODE_STATE_DOWN
from tests.support.client.command_runner import run_with, runner
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process
QUICK = ("validate", "--deadline", "30s", "--duration", "0")


def test_the_gateways_of_a_local_cluster_are_found_and_no_tenant_stays(served, tmp_path):
    before = [tenant.name for tenant in served.admin.list_tenants()]
    shown = runner(served, tmp_path / "context.toml")(*QUICK).stdout
    for name in served.gateways:
        assert f"{name} gateway 127.0.0.1:" in shown
    assert "triggers\tfine" in shown
    assert ("mount\tfine" in shown) == (missing_requirement() is None)
    assert shown.endswith("The cluster is accepted.\n")
    assert [tenant.name for tenant in served.admin.list_tenants()] == before


@pytest.mark.full
def test_too_few_data_nodes_are_a_problem(served, tmp_path):
    run = runner(served, tmp_path / "context.toml")
    shown = run(*QUICK, "--wait", "0", "--data-nodes", "9", expect=ExitCode.UNHEALTHY).stdout
    assert "of 9 have joined" in shown and shown.endswith("The cluster is rejected.\n")


@pytest.mark.full
def test_it_waits_for_a_node_that_listens_and_is_listed_as_up_but_does_not_serve(tmp_path):
    with holdfast.LocalCluster(holdfast.LocalLayout(data_nodes=2)) as local:
        run, node = runner(local, tmp_path / "context.toml"), local.data_nodes[0]

        def tenants_until_the_node_is_down():
            try:
                wait_for("the node to be down", is_a_node_down, 60)
                return [tenant.name for tenant in local.admin.list_tenants()]
            finally:
                node.resume()

        def is_a_node_down():
            return any(it.state == NODE_STATE_DOWN for it in local.admin.list_nodes().nodes)

        run(*QUICK, "--wait", "120s")
        node.pause()
        with ThreadPoolExecutor() as pool:
            tenants = pool.submit(tenants_until_the_node_is_down)
            assert run(*QUICK, "--wait", "120s").stdout.endswith("The cluster is accepted.\n")
        assert tenants.result() == [local.tenant]


def test_clean_up_deletes_only_what_killed_validations_left(served, tmp_path):
    left, other = "holdfast-validate-0123456789ab", "holdfast-validate-team"
    served.admin.create_tenant(other)
    key = served.admin.create_tenant(left).api_key
    with holdfast.connect(served.address, tenant=left, key=key, timeouts=PATIENT) as cluster:
        cluster.volume("validate", create=True).put("file", b"left")
        cluster.space("large", block_bytes=4096, create=True)
    done = runner(served, tmp_path / "context.toml")(*QUICK, "--clean-up", "--json")
    assert json.loads(done.stdout) == {"deleted_tenants": [left]}
    assert left not in [tenant.name for tenant in served.admin.list_tenants()]
    served.admin.delete_tenant(other)


@pytest.mark.parametrize("gateway", ["nfs=a:1", "grpc", "grpc=https://a:1"])
def test_a_malformed_gateway_is_a_usage_error(served, tmp_path, gateway):
    run = runner(served, tmp_path / "context.toml")
    assert "gateway" in run("validate", "--gateway", gateway, expect=ExitCode.USAGE).stderr


def test_a_cluster_that_does_not_respond_is_rejected():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        variables = {
            "HOLDFAST_ADDRESS": f"127.0.0.1:{closed.getsockname()[1]}",
            "HOLDFAST_SECRET": "env:SECRET",
            "SECRET": "s" * 32,
        }
        options = ("--json", "--wait", "0", "--deadline", "0.2")
        done = run_with(variables, "validate", *options, expect=ExitCode.UNHEALTHY)
    report = json.loads(done.stdout)
    assert not report["accepted"] and report["findings"][0]["subject"] == "metadata nodes"
