"""A joining data node is judged by every report that the leader has heard, logged or not."""

import pytest

from holdfast_proto import meta_pb2 as meta
from tests.support.metanode.metadata_client import MetadataClient


@pytest.fixture
def operator(one):
    with MetadataClient([one.members[0].address], one.secret) as client:
        yield client
        for node in client.status().nodes:
            client.call("Admin", "RemoveNode", meta.NodeRequest(node=node.id, force=True))


def join(operator, incarnation, node=0, port=1):
    return operator.join(id=node, incarnation=incarnation, tcp_address=f"127.0.0.1:{port}")


def report(operator, node, incarnation, **load):
    request = meta.HeartbeatRequest(
        id=node, witness={}, incarnation=incarnation, load=meta.NodeLoad(**load)
    )
    assert not operator.call("Membership", "Heartbeat", request).unknown


def test_a_node_that_restarts_at_once_is_told_its_last_mark(operator):
    node = join(operator, 7).id
    for mark in (1, 2, 5):
        report(operator, node, 7, flash_mark=mark)
        assert join(operator, 7, node).flash_mark == mark


def test_a_flash_that_was_replaced_right_after_its_first_mark_is_recognized(operator):
    node = join(operator, 7).id
    report(operator, node, 7, flash_mark=1)
    assert not join(operator, 8, node).flash_was_replaced
    report(operator, node, 8, flash_mark=1)
    assert join(operator, 7, node).flash_was_replaced


def test_a_node_is_warned_of_corruption_that_another_has_just_reported(operator):
    node, other = join(operator, 7).id, join(operator, 8, port=2).id
    assert not join(operator, 7, node).others_had_corruption
    report(operator, other, 8, had_corruption=True)
    assert join(operator, 7, node).others_had_corruption
