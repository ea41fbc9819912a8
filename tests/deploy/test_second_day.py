"""Helm, Kubernetes' controllers, the rollout controller and real daemons with their probes."""

import json
import shutil
import time

import pytest

from tests.support.client.command_runner import run_with
from tests.support.deploy.kubelet import CHART, CONTROLLERS, NODES, Kubelet
from tests.support.deploy.machines import Machines
from tests.support.deploy.pods import USER, Pod
from tests.support.kubernetes import Kubernetes

pytestmark = [
    pytest.mark.programs,
    pytest.mark.full,
    pytest.mark.process,
    pytest.mark.timeout(1500),
]
PATIENT = {"nodes": {"down_after_ms": "30s", "out_after_ms": "30m"}, "raft": {"election_ticks": 30}}
VALUES = {
    "image": {"tag": "a"},
    "metanode": {"minReadySeconds": 0, "settings": PATIENT},
    "datanode": {"replicas": 3, "minReadySeconds": 0, "arenaMiB": 64, "flashMiB": 256},
}
VALUES["datanode"]["settings"] = {"join_deadline_s": "10m"}
CONNECT = """
import holdfast, pathlib, random
address = ",".join(f"hf-metanode-{n}.hf-metanode.ai.svc.cluster.local:7300" for n in range(3))
tls = holdfast.Tls(pathlib.Path("/etc/holdfast/secrets/ca.pem"))
admin = holdfast.AdminClient(address, "file:/etc/holdfast/secrets/secret", 60, tls)
key, content = pathlib.Path("/var/lib/holdfast/key"), random.Random(0).randbytes(8 << 20)
if not key.exists():
    key.write_text(admin.create_tenant("ai").api_key)
cluster = holdfast.connect(address, tenant="ai", key=key.read_text(), tls=tls)
"""
DRAIN = """
from holdfast_cli.commands.cluster.drain import wait_until_empty
(node,) = (it.id for it in admin.list_nodes().nodes if "datanode-2" in it.tcp_address)
admin.drain_node(node)
wait_until_empty(admin, node, 150)
"""


class KubeletWithDaemons(Kubelet):
    """Runs the nodes and the preflight hook on machines. A pod keeps its machine and its disk."""

    def __init__(self, kubernetes, machines, secrets):
        super().__init__(kubernetes, "ai")
        self._machines, self._running, self._probe_at_s = machines, {}, {}
        self._objects = {("Secret", it["metadata"]["name"]): it for it in secrets}
        self.lost_claims = set()
        """The pods whose next start is with an empty disk."""
        machines.add("hf-preflight")
        for kind, ordinal in ((kind, ordinal) for kind in NODES for ordinal in range(3)):
            name = f"hf-{kind}-{ordinal}"
            machines.add(name, f"{name}.hf-{kind}.ai.svc.cluster.local")

    def start(self, container):
        if container.name not in self._machines.all:
            super().start(container)
            return
        for it in self.kubernetes.request("/api/v1/namespaces/ai/configmaps")["items"]:
            self._objects["ConfigMap", it["metadata"]["name"]] = it
        machine = self._machines[container.name]
        if container.name in self.lost_claims:
            self.lost_claims.remove(container.name)
            for folder in machine.path("/var/lib/holdfast").iterdir():
                shutil.rmtree(folder)
        pod = self._running[container.name] = Pod(machine, container.pod["spec"], self._objects)
        container.process = machine.start("container", pod.command, USER, pod.variables)

    def probe(self, container):
        if container.kind not in NODES:
            return super().probe(container)
        assert container.process.poll() is None, self._machines.logs()
        if time.monotonic() < self._probe_at_s.get(container.name, 0):
            return container.state
        pod, probe = self._running[container.name], container.spec["readinessProbe"]
        is_ready = pod.passes(probe)
        self._probe_at_s[container.name] = time.monotonic() + probe["periodSeconds"]
        if is_ready:
            return "Ready"
        return "Started" if pod.passes(container.spec["startupProbe"]) else "Pending"


def test_a_cluster_keeps_its_files_through_an_upgrade_a_cold_start_and_shrinking(tmp_path):
    (tmp_path / "k8s.toml").write_text('[kubernetes]\nrelease = "hf"\nnamespace = "ai"')
    run_with({}, "init", str(tmp_path / "k8s.toml"))
    secrets = json.loads((tmp_path / "k8s/secrets.json").read_text())["items"]
    with (
        Machines(tmp_path) as machines,
        Kubernetes(tmp_path, controllers=CONTROLLERS) as kubernetes,
        KubeletWithDaemons(kubernetes, machines, secrets) as kubelet,
    ):

        def client(script):
            machines["hf-metanode-0"].run("python", "-c", CONNECT + script, user=USER)

        def wait_until_ready(tag):
            for name in (f"hf-{kind}-{ordinal}" for kind in NODES for ordinal in (2, 1, 0)):
                kubelet.wait_for_state(name, tag, "Ready")

        kubelet.helm("install", CHART, "--wait", values=VALUES)
        client('cluster.volume("data", create=True, redundancy="mirror:2").put("file", content)')
        kubelet.upgrade("image.tag=b")
        wait_until_ready("b")
        assert len(kubelet.stopped) == 6 and kubelet.overlaps == []

        # kubectl can wait forever for a pod whose successor has the same name.
        kubernetes.kubectl("delete", "pods", "--all", "--namespace=ai", "--wait=false")
        kubelet.wait_for("all pods to stop", lambda: len(kubelet.stopped) == 12)
        wait_until_ready("b")

        kubelet.upgrade("datanode.replicas=2,metanode.ids={1,2,4}", status=1)
        reasons = (machines["hf-preflight"].folder / "container.log").read_text()
        assert "hf-datanode-2 is in use" in reasons and "member remove 3" in reasons
        assert len(kubelet.stopped) == 12
        client(DRAIN)
        kubelet.upgrade("datanode.replicas=2", "--wait")
        assert kubelet.stopped[12:] == ["hf-datanode-2"]
        client('assert cluster.volume("data").get("file") == content')

        kubelet.lost_claims.add("hf-metanode-1")
        kubernetes.kubectl("delete", "pod", "hf-metanode-1", "--namespace=ai", "--wait=false")
        kubelet.wait_for("the new pod", lambda: not kubelet.lost_claims)
        kubelet.wait_for_state("hf-metanode-1", "b", "Ready")
        client("assert [it.id for it in admin.status().members if it.match_index] == [1, 2, 3]")
        client('assert cluster.volume("data").get("file") == content')
