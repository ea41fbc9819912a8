"""All processes of the node end at once, and it boots again."""

import pytest

from tests.support.kubernetes_rig.load import Load

pytestmark = pytest.mark.heavy


def test_what_was_acknowledged_is_there_after_a_power_failure(cluster, workspace):
    node = cluster.node
    loads = [
        Load.through_the_library(cluster, workspace.name),
        Load.through_a_mount(cluster, workspace, "work"),
    ]
    reader = workspace.pod("reader", "work", sub_path="part")
    digest = reader.run("sha256sum", "/workspace/9")

    returning = [reader, cluster.client, *cluster.pods("metanode"), *cluster.pods("datanode")]
    before = {pod: pod.restarts() for pod in returning}
    node.cut_power()
    node.boot()
    node.wait_for("the restarts", lambda: all(pod.restarts() > it for pod, it in before.items()))
    cluster.wait_until_ready()
    reader.wait_until_ready()
    cluster.client.wait_until_ready()

    for load in loads:
        load.check()
    assert reader.run("sha256sum", "/workspace/9") == digest
    assert reader.shell("echo again >/part/a; cat /workspace/part/a") == "again"
    cluster.client.run("holdfast", "validate", "--deadline=30s", "--duration=0", "--data-nodes=3")
