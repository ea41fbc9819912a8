"""A cluster of release 0.4.0 is upgraded under load, and then loses a disk and a node.

The tests run in order, on a node of their own.
"""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from holdfast_kvstore.version import VERSION
from tests.support.kubernetes_rig.cluster import CONTAINERS, NAMESPACE, VALUES, Cluster, example
from tests.support.kubernetes_rig.images import RELEASE, version_of
from tests.support.kubernetes_rig.load import Load
from tests.support.kubernetes_rig.node import is_ready, new_node
from tests.support.kubernetes_rig.workspace import Workspace
from tests.support.source_files import ROOT

pytestmark = pytest.mark.heavy
NODES = [f"holdfast-{kind}-{it}" for kind in ("metanode", "datanode") for it in (2, 1, 0)]
DRAIN = """
from holdfast_cli.commands.cluster.drain import wait_until_empty
(node,) = (it.id for it in admin.list_nodes().nodes if "datanode-2" in it.tcp_address)
admin.drain_node(node)
wait_until_empty(admin, node, 240)
"""


@pytest.fixture(scope="module")
def released():
    with new_node("upgrade") as node:
        cluster = Cluster(node)
        cluster.install(VALUES, RELEASE)
        cluster.install_driver()
        cluster.use(ROOT)
        yield cluster


@pytest.fixture(scope="module")
def loads(released):
    return [
        Load.through_the_library(released, "library", version_of(RELEASE)),
        Load.through_a_mount(released, Workspace(released.node), "mount"),
    ]


def check(loads):
    for load in loads:
        load.wait_for_progress()
        load.check()


@contextmanager
def outages(node):
    """Yields a list that gets each new set of nodes that are not ready."""
    found, ending = [[]], threading.Event()

    def watch():
        while not ending.wait(0.5):
            pods = node.pod_objects(NAMESPACE)
            away = [it for it in NODES if it not in pods or not is_ready(pods[it])]
            if away != found[-1]:
                found.append(away)

    with ThreadPoolExecutor(1) as thread:
        watching = thread.submit(watch)
        try:
            yield found
        finally:
            ending.set()
        watching.result()


def tags(cluster):
    pods = cluster.node.pod_objects(NAMESPACE)
    return {pods[it]["spec"]["containers"][0]["image"].rpartition(":")[2] for it in NODES}


def test_an_upgrade_replaces_one_node_at_a_time_and_fails_no_call(released, loads):
    assert tags(released) == {version_of(RELEASE)}
    upgrade, follow = example(CONTAINERS, "helm upgrade").replace("TAG", VERSION).splitlines()
    with outages(released.node) as found:
        released.shell(upgrade, limit_s=900)
    assert tags(released) == {VERSION}
    log = released.shell(follow.replace("--follow", ""))
    assert [it for it in found if it] == [[it] for it in NODES], log
    released.client.run("holdfast", "member", "raise-level")
    check(loads)
    released.shell(example(CONTAINERS, "helm test").splitlines()[-1])


def test_a_new_pod_gets_its_mount(released):
    workspace = Workspace(released.node)
    workspace.claim("work", redundancy="mirror:2")  # A later test leaves two data nodes.
    pod = workspace.pod("agent", "work", fsGroup=2000)
    assert pod.shell("echo written >/workspace/a; cat /workspace/a") == "written"


def test_a_metadata_node_that_has_lost_its_claim_rejoins(released, loads):
    node, pod = released.node, released.node.pod(NAMESPACE, "holdfast-metanode-1")
    claim = f"/api/v1/namespaces/{NAMESPACE}/persistentvolumeclaims/data-{pod.name}"
    disk = node.api.request(claim)["spec"]["volumeName"]
    node.kubectl(
        "delete", f"pvc/data-{pod.name}", f"pod/{pod.name}", "-n", NAMESPACE, "--wait=false"
    )
    pod.wait_until_ready()
    assert node.api.request(claim)["spec"]["volumeName"] != disk
    members = "print([it.id for it in admin.status().members if it.match_index])"
    assert released.python(members) == "[1, 2, 3]"
    check(loads)


def test_a_data_node_can_be_removed_only_after_a_drain(released, loads):
    released.upgrade("datanode.replicas=2,metanode.ids={1,2,4}", status=1)
    reasons = released.node.pod(NAMESPACE, "holdfast-preflight").log()
    assert "holdfast-datanode-2 is in use" in reasons and "member remove 3" in reasons
    assert len(released.pods("datanode")) == 3
    released.python(DRAIN)
    released.upgrade("datanode.replicas=2", "--wait=legacy")
    released.node.wait_for("the end of the pod", lambda: len(released.pods("datanode")) == 2)
    check(loads)
