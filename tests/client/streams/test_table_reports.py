"""What a gateway reports of a topic's table, as users and older metadata nodes see it."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from types import SimpleNamespace

import pytest

import holdfast
from holdfast._meta.gateway_client import GatewayClient
from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.exit_codes import ExitCode
from holdfast_gateways.runtime.key_lookup import token_from_secret
from holdfast_metanode.services.tenants.gateway import GatewayService
from holdfast_metanode.upgrade.rules import RULES
from holdfast_proto import command_pb2 as records
from holdfast_proto import streams_pb2 as pb
from tests.support.streams.in_process import WithTopics


@pytest.fixture
def report(flash_cluster, client, run):
    """Creates the topic `fed`, and reports its next pass in the place of a gateway."""
    client.volume("fed-lake", create=True)
    options = "--table-mode", "upsert", "--table-registry", "http://127.0.0.1:1"
    run("topic", "create", "fed", "--table", "fed-lake.db.t", *options)
    token = token_from_secret(f"file:{flash_cluster.secret_path}")

    def report_pass(**outcome):
        def is_reported():
            if (topic := gateway.claim_table()) is None or topic.name != "fed":
                return False
            progress = topic.table_progress
            own = {} if "problem" in outcome else {"reparsed_at_ms": progress.reparse_at_ms}
            own |= {"topic": topic.id, "access_key": progress.access_key}
            gateway.report_table(pb.TableReport(**own, **outcome))
            return True

        wait_for("a claim", is_reported, 60)

    with closing(GatewayClient(flash_cluster.address, token)) as gateway:
        yield report_pass
    client.delete_topic("fed")


def test_the_commands_show_error_rows_and_parse_them_again(run, report, client):
    report(error_rows=3, error_example="[bold]price is no long")
    shown = run("topic", "describe", "fed").stdout
    assert "3 error rows, such as: [bold]price is no long" in shown
    assert "`holdfast topic reparse fed`" in shown and "table_mode: upsert" in shown
    with ThreadPoolExecutor(1) as gateway:
        gateway.submit(report, error_rows=1, error_example="it is no JSON")
        shown = run("topic", "reparse", "fed").stdout
        assert "had 3 error rows, and now has 1, such as: it is no JSON" in shown
        gateway.submit(report, problem="the volume is full")
        assert "the volume is full" in run("topic", "reparse", "fed", expect=ExitCode.FAILED).stderr
    assert any("reparse_table=True" in it.detail for it in client.audit.records())


def test_a_reparse_needs_manage(flash_cluster, report, client):
    key = client.keys.create(topics=["fed"], actions=["read", "write"])
    with (
        holdfast.connect(flash_cluster.address, key=key.token) as limited,
        pytest.raises(holdfast.PermissionDenied),
    ):
        limited.topic("fed").reparse_table()


def test_below_level_11_a_new_gateway_works_with_the_commands_of_0_4_0():
    world, proposed = WithTopics(level=10), []
    world.topic()
    world.link_table()

    async def propose(command):
        proposed.append(command)
        return records.Result()

    member = SimpleNamespace(
        require_leader=bool,
        rules=lambda: RULES[10],
        machine=world.rig.machine,
        clock=SimpleNamespace(unix_ms=lambda: world.rig.now_ms),
        proposer=SimpleNamespace(propose=propose),
    )
    service, old = GatewayService(member), {"topic": 1, "offsets": [2], "problem": "full"}
    new = pb.TableReport(**old, error_rows=0, error_example="a", reparsed_at_ms=1, activity="b")
    asyncio.run(service.ClaimTable(pb.TableClaim(is_new_writer=True), None))
    asyncio.run(service.ReportTable(new, None))
    assert proposed == [records.Command(claim_table={}), records.Command(report_table=old)]
