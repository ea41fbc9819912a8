"""Plays the scheduler and the kubelets for one release of the chart, on a real control plane.

The rollout controller and the hooks run as processes, with their service account's token and their
security context. The other pods only get a status, which lets a test choose when each is ready.
"""

import base64
import json
import os
import re
import shutil
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from urllib.error import HTTPError

from holdfast.local_cluster.waiting import wait_for
from tests.support.deploy.pods import CHART, USER, confined
from tests.support.kubernetes import WAIT_S, Kubernetes
from tests.support.privileges import require_namespaces, require_root

CONTROLLERS = ("statefulset", "deployment", "replicaset", "disruption")
NODES = ("metanode", "datanode")
_STARTING_S = 0.5


@dataclass
class Container:
    pod: dict
    created_s: float
    process: subprocess.Popen | None = None
    state: str = ""
    """Pending, Started, Ready, Succeeded, Failed or Stopped."""

    def __post_init__(self):
        (self.spec,) = self.pod["spec"]["containers"]
        self.name, self.kind = self.pod["metadata"]["name"], self.spec["name"]
        self.tag = self.spec["image"].rpartition(":")[2]


class Kubelet:
    """Serves the release `hf` in a new namespace. An image with the tag `broken` never starts."""

    def __init__(self, kubernetes: Kubernetes, namespace: str):
        self.kubernetes, self.namespace = kubernetes, namespace
        self.folder = kubernetes.folder.parent / namespace
        self.pod_ip = "127.0.0.1"
        self.lagging: set[tuple[str, str]] = set()
        """The pods, by name and tag, that start but do not become ready."""
        self.stopped: list[str] = []
        self.overlaps: list[tuple[str, str]] = []
        """Each ready node that was stopped while another of its kind was not ready."""
        self.containers: dict[str, Container] = {}
        self._pods = f"/api/v1/namespaces/{namespace}/pods"
        self._ending = threading.Event()

    def __enter__(self):
        require_root("run pods as their user, with a read-only root")
        require_namespaces("--mount")
        self.kubernetes.request(
            "/api/v1/namespaces", "POST", {"metadata": {"name": self.namespace}}
        )
        self.folder.mkdir()
        self._thread = ThreadPoolExecutor(1)
        self._loop = self._thread.submit(self._run)
        return self

    def __exit__(self, *exc_info):
        self._ending.set()
        self._thread.shutdown()
        print({it.name: (it.tag, it.state) for it in self.containers.values()}, self.log("rollout"))
        for container in self.containers.values():
            self.stop(container)
        self._loop.result()

    def helm(self, command, *words, **options) -> str:
        common = (f"--namespace={self.namespace}", f"--timeout={WAIT_S - 10}s")
        return self.kubernetes.helm(command, "hf", *common, *words, **options)

    def upgrade(self, assignments: str, *words, status=0) -> str:
        words = ("--reuse-values", f"--set={assignments}", *words)
        return self.helm("upgrade", CHART, *words, status=status)

    def tags(self, kind: str) -> list[str]:
        found = sorted(self.containers.copy().items())
        return [it.tag for _, it in found if it.kind == kind and it.state != "Stopped"]

    def log(self, component: str) -> str:
        """The output of the newest pod of a script."""
        path = self.folder / f"{component}.log"
        return path.read_text() if path.exists() else ""

    def wait_for(self, what: str, condition) -> None:
        wait_for(what, lambda: self._loop.result() if self._loop.done() else condition(), WAIT_S)

    def wait_for_state(self, name: str, tag: str, state: str) -> None:
        def holds():
            found = self.containers.get(name)
            return found and (found.tag, found.state) == (tag, state)

        self.wait_for(f"{name} with {tag} being {state}", holds)

    def start(self, container: Container) -> None:
        if container.kind not in ("rollout", "preflight"):
            return
        (folder := self.folder / container.pod["metadata"]["uid"]).mkdir()
        if container.pod["spec"]["automountServiceAccountToken"]:
            account = container.pod["spec"]["serviceAccountName"]
            path = f"/api/v1/namespaces/{self.namespace}/serviceaccounts/{account}/token"
            token = self.kubernetes.request(path, "POST", {})["status"]["token"]
            (folder / "token").write_text(token)
            shutil.copy(self.kubernetes.ca_file, folder / "ca.crt")
        for volume in container.pod["spec"]["volumes"]:
            (folder / volume["name"]).mkdir()
            if (name := volume.get("secret", {}).get("secretName", "")).startswith("hf-gateway-"):
                for file, data in self._secrets[name].items():
                    (path := folder / volume["name"] / file).write_bytes(base64.b64decode(data))
                    path.chmod(volume["secret"]["defaultMode"])
        _, *words = self._relocated(container, container.spec["command"] + container.spec["args"])
        for path in folder.rglob("*"):
            os.chown(path, int(USER), int(USER))
        command = confined(container.pod["spec"], self._places(container), [sys.executable, *words])
        variables = {"HOME": str(folder), "KUBERNETES_SERVICE_HOST": "127.0.0.1"}
        fields = {"metadata.name": container.name, "status.podIP": self.pod_ip}
        for it in container.spec.get("env", ()):
            variables[it["name"]] = fields[it["valueFrom"]["fieldRef"]["fieldPath"]]
        variables["KUBERNETES_SERVICE_PORT"] = str(self.kubernetes.port)
        with (self.folder / f"{container.name.split('-')[1]}.log").open("w") as log:
            container.process = subprocess.Popen(command, env=variables, stdout=log, stderr=log)

    def probe(self, container: Container) -> str:
        if container.process is None:
            is_young = time.monotonic() - container.created_s < _STARTING_S
            is_lagging = (container.name, container.tag) in self.lagging
            return "Started" if is_young or is_lagging else "Ready"
        if (status := container.process.poll()) is not None:
            return "Failed" if status else "Succeeded"
        if "readinessProbe" not in container.spec:
            return "Ready"
        command = self._relocated(container, container.spec["readinessProbe"]["exec"]["command"])
        return "Started" if subprocess.run(command, timeout=WAIT_S).returncode else "Ready"

    def stop(self, container: Container) -> None:
        if container.process is not None:
            container.process.terminate()
            container.process.wait(WAIT_S)

    @cached_property
    def _secrets(self) -> dict[str, dict[str, str]]:
        config = self.folder / "k8s.toml"
        config.write_text(f'[kubernetes]\nrelease = "hf"\nnamespace = "{self.namespace}"')
        command = [sys.executable, "-m", "holdfast_cli", "init", config]
        subprocess.run(command, check=True, capture_output=True, timeout=WAIT_S)
        found = json.loads((self.folder / "k8s/secrets.json").read_text())["items"]
        return {it["metadata"]["name"]: it["data"] for it in found}

    def _places(self, container: Container) -> dict[str, Path]:
        folder = self.folder / container.pod["metadata"]["uid"]
        places = {it["mountPath"]: folder / it["name"] for it in container.spec["volumeMounts"]}
        places["/var/run/secrets/kubernetes.io/serviceaccount"] = folder
        return places

    def _relocated(self, container: Container, words: list[str]) -> list[str]:
        """Puts the pod's own folder in the place of its volumes."""
        places = self._places(container)
        pattern = "|".join(map(re.escape, places))
        return [re.sub(pattern, lambda it: str(places[it[0]]), word) for word in words]

    def _run(self) -> None:
        while not self._ending.wait(0.2):
            for pod in self.kubernetes.request(self._pods)["items"]:
                try:
                    self._sync(pod)
                except HTTPError as error:
                    error.close()
                    if error.code not in (404, 409):  # With these, the pod has changed meanwhile.
                        raise

    def _sync(self, pod: dict) -> None:
        name, uid = pod["metadata"]["name"], pod["metadata"]["uid"]
        path, container = f"{self._pods}/{name}", self.containers.get(name)
        if "nodeName" not in pod["spec"]:
            binding = {"metadata": {"name": name}, "target": {"name": f"node-of-{name}"}}
            self.kubernetes.request(f"{path}/binding", "POST", binding)
        elif "deletionTimestamp" in pod["metadata"]:
            if container and container.state != "Stopped":
                self._terminate(container)
            else:
                options = {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}}
                self.kubernetes.request(path, "DELETE", options)
        elif container is None or container.pod["metadata"]["uid"] != uid:
            container = self.containers[name] = Container(pod, time.monotonic())
            if container.tag != "broken":
                self.start(container)
        else:
            state = "Pending" if container.tag == "broken" else self.probe(container)
            if state != container.state:
                self.kubernetes.request(f"{path}/status", "PATCH", _status(container, state))
                container.state = state

    def _terminate(self, container: Container) -> None:
        if container.kind in NODES:
            self.stopped.append(container.name)
            others = [it for it in self.containers.values() if it.kind == container.kind]
            if container.state == "Ready":
                self.overlaps += [(container.name, it.name) for it in others if it.state != "Ready"]
        container.state = "Stopped"
        self.stop(container)


def _status(container: Container, state: str) -> dict:
    runs, now = state in ("Started", "Ready"), time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    ready = {"type": "Ready", "status": str(state == "Ready"), "lastTransitionTime": now}
    own = {"name": container.kind, "started": runs, "ready": state == "Ready"}
    phase = "Running" if runs else state
    return {"status": {"phase": phase, "conditions": [ready], "containerStatuses": [own]}}
