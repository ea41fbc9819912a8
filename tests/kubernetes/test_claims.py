"""The examples of the guide to volumes for pods, with two agents instead of 100."""

import pytest

from tests.support.kubernetes_rig.cluster import VOLUMES, example
from tests.support.kubernetes_rig.images import AGENT
from tests.support.kubernetes_rig.workspace import volume_of

pytestmark = pytest.mark.heavy
COMMIT = "git -c user.name=agent -c user.email=agent@example.com commit --quiet"


def volume_names(cluster):
    return cluster.python("print(*cluster.volumes())").split()


def test_each_agent_gets_a_clone_that_outlives_its_pod(cluster, workspace):
    node, namespace = cluster.node, workspace.name
    node.apply(example(VOLUMES, "kind: StorageClass"), namespace=namespace)
    filler = workspace.pod("filler", "base")
    filler.shell(
        f"cd /workspace; git init -q; echo task >task.md; git add .; {COMMIT} -m 1; sync ."
    )
    node.kubectl("delete", "pod", "filler", f"--namespace={namespace}")

    agents = example(VOLUMES, "kind: VolumeSnapshot").replace("replicas: 100", "replicas: 2")
    node.apply(agents.replace("your-agent", AGENT), namespace=namespace)
    first, second = (node.pod(namespace, f"agent-{it}").wait_until_ready() for it in range(2))
    first.shell(f"cd /workspace; echo done >>task.md; {COMMIT} -am 2")
    assert second.shell("cd /workspace; git fsck; cat task.md") == "task"
    assert first.run("stat", "--format=%u:%g %a", "/workspace") == "1000:1000 755"

    node.kubectl("delete", "pod", "agent-0", f"--namespace={namespace}", "--wait=false")
    first.wait_until_ready()
    assert first.shell("cd /workspace; git fsck; git log --format=%s").split() == ["2", "1"]
    clone = volume_of(node, namespace, "work-agent-0")
    read = f"print(cluster.volume({clone!r}).get('task.md').decode())"
    assert cluster.python(read).split() == ["task", "done"]

    size = '{"spec": {"resources": {"requests": {"storage": "30Gi"}}}}'
    node.kubectl("patch", "pvc", "work-agent-0", f"--namespace={namespace}", f"--patch={size}")
    grown = ("df", "--block-size=1G", "--output=size", "/workspace")
    node.wait_for("the new quota", lambda: first.run(*grown).split()[-1] == "30")

    node.kubectl("delete", "statefulset/agent", "pvc/work-agent-0", f"--namespace={namespace}")
    node.wait_for("the deletion of the clone", lambda: clone not in volume_names(cluster))


def test_a_pod_reads_an_existing_volume_and_cannot_change_it(cluster, workspace):
    cluster.python("cluster.volume('datasets', create=True).put('a', b'from Python')")
    manifests = example(VOLUMES, "volumeHandle: datasets")
    manifests = manifests.replace("namespace: default", f"namespace: {workspace.name}")
    cluster.node.apply(manifests, namespace=workspace.name)
    reader = workspace.pod("reader", "datasets")
    assert reader.run("cat", "/workspace/a") == "from Python"
    assert "Read-only file system" in reader.run("touch", "/workspace/b", status=1)
    cluster.node.kubectl(
        "delete", "pod/reader", "pvc/datasets", "pv/datasets", "-n", workspace.name
    )
    assert "datasets" in volume_names(cluster)
