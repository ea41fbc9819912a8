"""Holdfast on the rig's node, installed with the commands of the manual."""

import json
import re
import shlex
import sys
from pathlib import Path

import yaml

from holdfast_kvstore.version import VERSION
from tests.support.kubernetes_rig.images import HOLDFAST
from tests.support.kubernetes_rig.node import WAIT_S, Node, Pod, is_ready
from tests.support.source_files import ROOT

NAMESPACE = "holdfast"
TENANT = "agents"
CONTAINERS, VOLUMES = "docs/operations/containers.md", "docs/guides/kubernetes-volumes.md"
VALUES = yaml.safe_load(Path(__file__).with_name("values.yaml").read_text())
_DISKS = 16
"""boot.sh makes their folders."""
CONNECT = """
import holdfast, os, pathlib
tls = holdfast.Tls(pathlib.Path(os.environ["HOLDFAST_CA_CERT"]))
admin = holdfast.AdminClient(os.environ["HOLDFAST_ADDRESS"], os.environ["HOLDFAST_SECRET"], 60, tls)
cluster = holdfast.connect(timeouts=holdfast.Timeouts(get_s=60, put_s=60, metadata_s=60))
"""


def example(page: str, containing: str, checkout: Path = ROOT) -> str:
    """Returns the first code block of a page of the manual that contains this text."""
    blocks = re.findall(
        r"^```\w*\n(.*?)^```", (checkout / page).read_text(), re.DOTALL | re.MULTILINE
    )
    found = [it for it in blocks if containing in it]
    assert found, f"{page} has no example with {containing!r}"
    return found[0]


class Cluster:
    """The release `holdfast`. The node's folder is the operator's working directory."""

    def __init__(self, node: Node):
        self.node = node
        self.client = node.pod(NAMESPACE, "client")
        """A pod where `holdfast` has the cluster secret and the key of TENANT."""

    def install(self, values: dict = VALUES, checkout: Path = ROOT) -> None:
        """Installs the chart of a checkout, and creates TENANT."""
        self.use(checkout)
        self.node.apply(*map(_disk, range(_DISKS)))
        (self.node.folder / "values.json").write_text(json.dumps(values))
        (self.node.folder / "cluster.toml").write_text(
            example(CONTAINERS, "[kubernetes]", checkout)
        )
        commands = example(CONTAINERS, "helm install", checkout).partition("helm test")[0]
        self.shell(commands.replace("REPOSITORY", f"{HOLDFAST} --values values.json"))
        self.wait_until_ready()
        create = f"holdfast tenant create {TENANT} --key-file /dev/shm/key --deadline 60s"
        self.shell(example(CONTAINERS, "holdfast status").replace("holdfast status", create))
        key = self.node.pod(NAMESPACE, "holdfast-metanode-0").run("cat", "/dev/shm/key")
        (self.node.folder / "agents.key").write_text(key)
        self.shell(f"kubectl create secret generic client -n {NAMESPACE} --from-file=agents.key")
        self.node.apply(client_pod("client", "sleep", "infinity"), namespace=NAMESPACE)
        self.client.wait_until_ready()

    def install_driver(self) -> None:
        self.node.apply(Path(__file__).with_name("snapshots.yaml").read_text())
        (self.node.folder / "ca.pem").write_text(self.client.shell("cat $HOLDFAST_CA_CERT") + "\n")
        self.shell(example(VOLUMES, "csi.enabled=true").replace("REPOSITORY", HOLDFAST))
        self.wait_until_ready()

    def use(self, checkout: Path) -> None:
        """Makes `ops/` and `holdfast` in `shell` those of this checkout."""
        (self.node.folder / "ops").unlink(missing_ok=True)
        (self.node.folder / "ops").symlink_to(checkout / "ops")
        packages = ("site", "cli", "gateways", "client", "datanode", "kvstore", "metanode", "proto")
        path = ":".join(str(checkout / it) for it in packages)
        command = shlex.join(["env", f"PYTHONPATH={path}", sys.executable, "-m", "holdfast"])
        (self.node.folder / "profile").write_text(f'holdfast() {{ {command} "$@"; }}\n')

    def shell(self, script: str, **options) -> str:
        """Runs an operator's commands."""
        return self.node.run("sh", "-ec", f". ./profile\n{script}", **options)

    def upgrade(self, assignments: str, *words: str, **options) -> str:
        command = ("upgrade", "holdfast", "ops/helm/holdfast", f"--namespace={NAMESPACE}")
        common = ("--reuse-values", f"--timeout={2 * WAIT_S}s", f"--set={assignments}")
        return self.node.helm(*command, *common, *words, **options)

    def python(self, script: str) -> str:
        """Runs a script in the client's pod, with the connections `admin` and `cluster`."""
        return self.client.run("python", "-c", CONNECT + script)

    def pods(self, component: str) -> list[Pod]:
        """The pods of a component, such as `csi-mounter`, also those that are ending."""
        return [
            self.node.pod(NAMESPACE, name)
            for name, it in self.node.pod_objects(NAMESPACE).items()
            if it["metadata"].get("labels", {}).get("app.kubernetes.io/component") == component
        ]

    def wait_until_ready(self) -> None:
        """Waits until each workload has exactly its pods, and these are up to date and ready."""
        self.node.wait_for("the readiness of all pods", self._is_ready, 2 * WAIT_S)

    def _is_ready(self) -> bool:
        wanted = 0
        for kind in ("statefulsets", "deployments", "daemonsets"):
            for it in self.node.api.items(f"/apis/apps/v1/namespaces/{NAMESPACE}/{kind}"):
                status, replicas = it["status"], it["spec"].get("replicas", 1)
                updated = status.get("updatedReplicas", status.get("updatedNumberScheduled", 0))
                is_seen = status.get("observedGeneration") == it["metadata"]["generation"]
                if not is_seen or updated != replicas:
                    return False
                wanted += replicas
        pods = [
            it
            for it in self.node.pod_objects(NAMESPACE).values()
            if any(owner["kind"] != "Job" for owner in it["metadata"].get("ownerReferences", ()))
        ]
        return len(pods) == wanted and all(map(is_ready, pods))


def client_pod(name: str, *command: str, tag: str = VERSION) -> dict:
    variables = {
        "HOLDFAST_ADDRESS": f"holdfast-metanode.{NAMESPACE}.svc.cluster.local:7300",
        "HOLDFAST_CA_CERT": "/operator/ca.pem",
        "HOLDFAST_SECRET": "file:/operator/secret",
        "HOLDFAST_TENANT": TENANT,
        "HOLDFAST_KEY": "file:/tenant/agents.key",
    }
    secrets = {"operator": "holdfast-operator", "tenant": "client"}
    container = {
        "name": "client",
        "image": f"{HOLDFAST}:{tag}",
        "command": list(command),
        "env": [{"name": name, "value": value} for name, value in variables.items()],
        "volumeMounts": [{"name": it, "mountPath": f"/{it}"} for it in secrets],
    }
    spec = {
        "containers": [container],
        "securityContext": {"fsGroup": 10001},
        "terminationGracePeriodSeconds": 1,
        "volumes": [
            {"name": it, "secret": {"secretName": secret, "defaultMode": 0o440}}
            for it, secret in secrets.items()
        ],
    }
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}


def _disk(number: int) -> dict:
    """A PersistentVolume for the claim of a node."""
    anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    spec = {
        "accessModes": ["ReadWriteOnce"],
        "capacity": {"storage": "10Gi"},
        "local": {"path": f"/var/lib/disks/{number}"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
    }
    metadata = {"name": f"disk-{number}"}
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec}
