"""The chart's pods, and the commands and manifests of the operators' manual."""

import json
import signal
from pathlib import Path

import pytest
import yaml

from holdfast.local_cluster.gateway_kinds import GATEWAYS
from holdfast_kvstore.version import VERSION
from tests.support.kubernetes_rig.cluster import CONTAINERS, TENANT, VALUES, example
from tests.support.kubernetes_rig.images import HOLDFAST
from tests.support.kubernetes_rig.node import host_state
from tests.support.kubernetes_rig.workspace import agent_pod

pytestmark = pytest.mark.heavy


def test_the_node_has_no_route_out_and_leaves_the_host_as_it_was(cluster, host_before):
    assert host_state() == host_before
    memberships = cluster.node.run("sh", "-c", "cat /proc/[0-9]*/cgroup 2>/dev/null | sort -u")
    assert set(memberships.splitlines()) == set(Path("/proc/self/cgroup").read_text().splitlines())
    options = cluster.node.run("findmnt", "--types=cgroup,cgroup2", "-rno", "VFS-OPTIONS").split()
    assert options and all(it.startswith("ro,") for it in options)
    assert cluster.node.run("cat", "/proc/sys/kernel/panic") == "10"
    routes = json.loads(cluster.node.run("ip", "--json", "route"))
    assert [it["dst"] for it in routes] == ["10.244.0.0/24"]


def test_the_processes_of_a_container_end_with_it_as_they_would_in_a_cgroup(cluster, workspace):
    manifest = agent_pod("parent", "work", "sh", "-c", "setsid sleep 98765 & sleep 98764")
    manifest["spec"]["hostPID"] = True  # As the mounter has.
    workspace.claim("work")
    cluster.node.apply(manifest, namespace=workspace.name)
    pod = cluster.node.pod(workspace.name, "parent").wait_until_ready()
    (child,) = (pid for pid, words in pod.processes().items() if "98765" in words)
    pod.signal(signal.SIGKILL, "98764")
    assert pod.wait_until_ended() == "Failed"
    process = cluster.node.root / f"proc/{child}"
    cluster.node.wait_for("the end of the child", lambda: not process.exists())


def test_helm_test_validates_the_nodes_and_calls_every_gateway(cluster):
    command = example(CONTAINERS, "helm test").splitlines()[-1]
    printed = cluster.shell(
        f"{command} || {{ kubectl logs -n holdfast holdfast-validate; false; }}"
    )
    report, _ = json.JSONDecoder().raw_decode(printed, printed.index("{"))
    fine = {
        it["subject"].split(" gateway ")[0] for it in report["findings"] if it["level"] == "fine"
    }
    assert fine >= {"KV blocks", "volumes", *GATEWAYS}
    assert len(report["nodes"]) == 3


def test_an_operator_runs_commands_in_the_pod_of_a_metadata_node(cluster):
    printed = cluster.shell(example(CONTAINERS, "holdfast status"))
    assert all(f"holdfast-metanode-{ordinal}" in printed for ordinal in range(3)), printed


def test_the_pods_have_a_read_only_root_and_a_temporary_folder(cluster):
    for component in ("metanode", "datanode", "rollout", *(f"gateway-{it}" for it in GATEWAYS)):
        pod = cluster.pods(component)[0]
        printed = pod.shell("id -u; mktemp; ! touch /file 2>&1").splitlines()
        assert printed[0] == "10001" and printed[1].startswith("/tmp/"), pod.name
        assert "Read-only file system" in printed[2], pod.name


def test_a_pod_reads_through_s3_with_the_token_of_its_service_account(cluster, workspace):
    volume, issuer = workspace.name, VALUES["identity"]["kubernetesIssuer"]
    cluster.python(f"cluster.volume({volume!r}, create=True).put('public/a', b'for trainers')")
    cluster.client.shell(
        f"holdfast role create {volume} --issuer {issuer} --audience holdfast "
        f"--claim sub=system:serviceaccount:{workspace.name}:trainer "
        f"--rule 'read,list volume={volume} prefix=public/'"
    )
    cluster.shell(
        f"kubectl create -n {workspace.name} serviceaccount trainer\n"
        f"kubectl create -n {workspace.name} configmap holdfast-ca --from-file=ca.pem"
    )
    text = example("docs/operations/identity.md", "serviceAccountName: trainer")
    pod = yaml.safe_load(text.replace("demo:role/trainer", f"{TENANT}:role/{volume}"))
    pod["spec"]["containers"][0] |= {"image": f"{HOLDFAST}:{VERSION}", "command": ["sleep", "9999"]}
    pod |= {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "trainer"}}
    cluster.node.apply(pod, namespace=workspace.name)
    trainer = cluster.node.pod(workspace.name, "trainer").wait_until_ready()
    script = f"""
import botocore.session, holdfast
s3 = botocore.session.get_session().create_client("s3")
print(s3.get_object(Bucket={volume!r}, Key="public/a")["Body"].read().decode())
print(holdfast.connect().volume({volume!r}).get("public/a").decode())
"""
    assert trainer.run("python", "-c", script).splitlines() == ["for trainers"] * 2
