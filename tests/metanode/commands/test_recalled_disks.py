"""A data node that returns with a disk that it had replaced."""

import pytest

from holdfast_kvstore.cluster.cluster_map import NodeState
from holdfast_proto import command_pb2 as records
from holdfast_proto.recovery_pb2 import FlashMark, FlashMarks, RecoveryCommand
from tests.support.metanode.moving_cluster import MovingCluster, id_rows

GROUPS, NODE = 32, 1


def with_old_disk_back(level, nodes):
    cluster = MovingCluster(nodes, width=4, copies=2, groups=GROUPS, level=level)
    old = cluster.rig.map().node(NODE)
    for incarnation in (old.incarnation, old.incarnation + 1):
        marks = FlashMarks(marks=[FlashMark(node=NODE, incarnation=incarnation, mark=1)])
        cluster.rig.apply(recovery=RecoveryCommand(note_marks=marks))
    cluster.restart(NODE)
    join = records.JoinNode(
        id=NODE, incarnation=old.incarnation, tcp_address=old.tcp_address, takes_durable=True
    )
    cluster.rig.apply(join_node=join)
    return cluster


def report_all(cluster, epoch):
    for node in cluster.rig.map().nodes:
        done = records.MovesDone(
            node=node.id, incarnation=node.incarnation, epoch=epoch, groups=range(GROUPS)
        )
        cluster.rig.apply(moves_done=done)
    return cluster.rig.map().moving_groups


@pytest.mark.parametrize("nodes", [4, 7])
def test_it_holds_every_group_until_the_owners_have_copied_while_it_was_up(nodes):
    cluster = with_old_disk_back(11, nodes)
    while_down = cluster.rig.map()
    for group in range(GROUPS):
        owners, previous = id_rows(while_down, group)
        assert NODE in (previous[:1] if NODE in owners else previous)
    assert report_all(cluster, while_down.epoch) == GROUPS
    up = records.SetNodeState(
        node=NODE, incarnation=while_down.node(NODE).incarnation, state=int(NodeState.UP)
    )
    cluster.rig.apply(set_node_state=up)
    assert report_all(cluster, while_down.epoch) == GROUPS
    assert report_all(cluster, cluster.rig.map().epoch) == 0


def test_a_log_of_level_10_replays_without_a_recall():
    assert with_old_disk_back(10, 7).rig.map().moving_groups == 0
