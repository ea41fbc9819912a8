"""A namespace in which a test makes claims, and pods that mount them."""

import secrets

from tests.support.kubernetes_rig.images import AGENT
from tests.support.kubernetes_rig.node import Node, Pod


class Workspace:
    def __init__(self, node: Node):
        self._node, self.name = node, f"test-{secrets.token_hex(4)}"
        node.kubectl("create", "namespace", self.name)
        accounts = f"/api/v1/namespaces/{self.name}/serviceaccounts"
        node.wait_for("the default service account", lambda: node.api.items(accounts))

    def delete(self) -> None:
        self._node.kubectl("delete", "namespace", self.name, "--wait=false")

    def claim(self, name: str, *mount_options: str, **parameters: str) -> str:
        """Creates a claim with a storage class of its own. Returns the name of its volume."""
        kind = {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass"}
        kind |= {"metadata": {"name": f"{self.name}-{name}"}, "provisioner": "csi.holdfast"}
        kind |= {"mountOptions": list(mount_options), "parameters": parameters}
        spec = {"storageClassName": f"{self.name}-{name}", "accessModes": ["ReadWriteMany"]}
        spec["resources"] = {"requests": {"storage": "1Gi"}}
        self._node.apply(kind, _object("PersistentVolumeClaim", name, spec), namespace=self.name)
        return volume_of(self._node, self.name, name)

    def pod(self, name: str, claim: str, *command: str, **options) -> Pod:
        """Starts an `agent_pod`, and returns once it is ready."""
        self._node.apply(agent_pod(name, claim, *command, **options), namespace=self.name)
        return self._node.pod(self.name, name).wait_until_ready()


def agent_pod(name: str, claim: str, *command: str, sub_path: str = "", **security: int) -> dict:
    """A pod of user 1000, with the claim at /workspace, and a `sub_path` of it at /part."""
    mounts = [{"name": "work", "mountPath": "/workspace"}]
    if sub_path:
        mounts.append({"name": "work", "mountPath": "/part", "subPath": sub_path})
    container = {"name": "agent", "image": AGENT, "command": list(command), "volumeMounts": mounts}
    spec = {
        "containers": [container],
        "restartPolicy": "Never" if command else "Always",
        "securityContext": {"runAsUser": 1000, "runAsGroup": 1000} | security,
        "terminationGracePeriodSeconds": 1,
        "volumes": [{"name": "work", "persistentVolumeClaim": {"claimName": claim}}],
    }
    return _object("Pod", name, spec)


def volume_of(node: Node, namespace: str, claim: str) -> str:
    """Waits until a claim is bound, and returns the name of its volume in Holdfast."""
    path = f"/api/v1/namespaces/{namespace}/persistentvolumeclaims/{claim}"
    name = node.wait_for(
        f"binding {claim}", lambda: node.api.request(path)["spec"].get("volumeName")
    )
    return node.api.request(f"/api/v1/persistentvolumes/{name}")["spec"]["csi"]["volumeHandle"]


def _object(kind: str, name: str, spec: dict) -> dict:
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": spec}
