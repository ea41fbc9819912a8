"""A data node serves many clients of one tenant, and everybody learns when it has no room."""

import json
import logging
from contextlib import ExitStack

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.runtime.files import raise_descriptor_limit
from tests.support.client.blocks import check_blocks, keys, put_blocks
from tests.support.client.command_runner import run_with
from tests.support.client.idle_clients import idle_clients
from tests.support.datanode.process_rig import ProcessRig
from tests.support.monitored_cluster import scrape
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process

KEYS = keys(0, 2)


def open_space(stack, local, connections):
    cluster = local.connect(transport="tcp", connections_per_node=connections, timeouts=PATIENT)
    return stack.enter_context(cluster).space("kv", block_bytes=4096, create=True)


@pytest.mark.slow
def test_forty_engines_of_nine_processes_are_served_with_default_settings():
    raise_descriptor_limit()
    with holdfast.local(arena_mib=64) as local, ExitStack() as stack:
        for _ in range(40 * 9):
            space = open_space(stack, local, connections=2)
            blocks = space.allocate(2 * 4096).blocks()
            for pending in [space.futures.put(KEYS, blocks) for _ in range(2)]:
                pending.result()
            assert space.get(KEYS, blocks).all_hit
        wait_for("the report", lambda: local.admin.status().nodes[0].load.connections > 512, 120)


@pytest.mark.full
def test_a_client_is_served_beside_as_many_idle_ones_as_the_descriptors_allow():
    # 10,000 with a limit of 30,000 open files.
    count = min(10_000, (raise_descriptor_limit() - 6500) * 15 // 32)
    with holdfast.local(arena_mib=64) as local, idle_clients(local, count), ExitStack() as stack:
        space = open_space(stack, local, connections=2)
        put_blocks(space, 0, 8)
        check_blocks(space, 0, 8)
        assert not local.admin.status().nodes[0].load.connections_refused


def doctor(local, status):
    reach = {"HOLDFAST_ADDRESS": local.address, "HOLDFAST_SECRET": f"file:{local.secret_path}"}
    findings = json.loads(run_with(reach, "doctor", "--json", expect=status).output)
    return [it for it in findings if "serving.connections_max" in it["found"]]


def test_a_refused_client_warns_once_and_doctor_and_the_metrics_name_the_limit(caplog):
    def load():
        return local.admin.status().nodes[0].load

    def warnings():
        return [it.getMessage() for it in caplog.records if it.levelno >= logging.WARNING]

    with holdfast.local(data_nodes=0, arena_mib=16) as local, ExitStack() as stack:
        rig = ProcessRig(local)
        settings = '[serving]\nconnections_max = 32\n[metrics]\nlisten = "127.0.0.1:0"'
        ready = rig.ready(rig.add_node("small", settings))
        local.wait_for_nodes(1)
        with ExitStack() as served:
            # Other nodes keep 4 of the 32, and a tenant may have 15/16 of the rest.
            for _ in range(26):
                assert open_space(served, local, 1).exists(KEYS).reasons == {"absent": 2}
            wait_for("the report", lambda: load().connections == 26, 120)
            assert [it["level"] for it in doctor(local, 0)] == ["note"]
            assert not warnings()

            refused = open_space(stack, local, 1)
            assert refused.exists(KEYS).reasons == {"node_down": 2}
            (warning,) = warnings()
            assert f"data node {ready['node']} at {ready['tcp_address']}" in warning
            assert "32" in warning.partition("no connection slot is free")[2]
            assert "serving.connections_max" in warning

            def has_retried():
                assert refused.exists(KEYS).reasons == {"node_down": 2}
                return load().connections_refused > 2

            wait_for("the client's retries", has_retried, 120)
            (finding,) = doctor(local, 6)
            assert finding["level"] == "problem"
            assert "32 connections (serving.connections_max), and has refused" in finding["found"]
            assert scrape(ready["metrics_address"])("holdfast_datanode_connections_max") == 32

        wait_for("a free slot", lambda: refused.exists(KEYS).reasons == {"absent": 2}, 120)
        assert warnings() == [warning]
