"""What a data node refuses reaches the audit log."""

import contextlib
import socket
import ssl

import holdfast
from tests.support.client.audit_tenants import wait_for_refusals
from tests.support.faults import frames


def test_a_put_without_the_right_is_recorded(tenant, connect):
    tenant.cluster.space("kv", block_bytes=4096, create=True)
    key = tenant.cluster.keys.create(actions=["read"])
    space = connect(key=key.token, transport="tcp").space("kv")
    with contextlib.suppress(holdfast.PermissionDenied):
        space.put([b"k"], space.allocate(4096).blocks(indices=[0]))
    (record,) = tenant.wait_for_refusals(1)
    assert (record.category, record.actor, record.action) == ("refusal", "ticket", "Put")
    assert (record.protocol, record.address, record.node) == ("block", "127.0.0.1", 1)
    assert "does not allow" in record.detail


def test_a_connection_without_a_valid_ticket_is_recorded(audited_cluster, admin):
    status = admin.status()
    host, _, port = status.nodes[0].tcp_address.rpartition(":")
    for _ in range(3):
        connection = socket.create_connection((host, int(port)))
        if audited_cluster.layout.tls:
            context = ssl.create_default_context(cafile=audited_cluster.directory / "ca.pem")
            connection = context.wrap_socket(connection, server_hostname=host)
        with connection:
            connection.sendall(frames.hello(status.cluster_id, status.nodes[0].id, bytes(140)))
            assert frames.read_answer(connection).status == frames.STATUS_UNAUTHENTICATED
    records = wait_for_refusals(admin.audit, 3, action="Hello")
    assert {(it.category, it.tenant, it.address) for it in records} == {
        ("authentication", "", "127.0.0.1")
    }
