"""Replaces the outdated pods of the metadata and data nodes, one at a time.

Kubernetes holds them back, behind their StatefulSets' partitions: see decision 46. This script
comes with the chart and needs only the standard library, so it runs in the image of any release.
"""

from __future__ import annotations

import json
import os
import signal
import ssl
import sys
import time
from contextlib import closing
from dataclasses import dataclass
from datetime import datetime
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
DONE_FILE = Path("/run/holdfast/rolled-out")
COMPONENTS = ("metanode", "datanode")
POLL_S = 1.0
IDLE_POLL_S = 15.0
CALL_S = 10.0
PAUSE_S = 60.0
"""Time for Helm to apply a rollback after its hook has ended."""
ROLLBACK_WAIT_S = 240.0
Json = dict[str, Any]


@dataclass(frozen=True)
class Pod:
    """What a rollout knows of a pod. The defaults describe one that is missing or terminating."""

    name: str
    uid: str = ""
    is_outdated: bool = False
    has_started: bool = False
    is_ready: bool = False
    is_available: bool = False
    """Whether it has been ready for `minReadySeconds`."""


def pods_of(stateful_set: Json, found: dict[str, Json]) -> list[Pod]:
    """Returns one entry for each replica, from the highest ordinal down."""
    spec, pods = stateful_set["spec"], []
    for ordinal in reversed(range(spec["replicas"])):
        name = f"{stateful_set['metadata']['name']}-{ordinal}"
        if name not in found or "deletionTimestamp" in found[name]["metadata"]:
            pods.append(Pod(name))
            continue
        metadata, status = found[name]["metadata"], found[name]["status"]
        ready_for_s = [
            time.time() - datetime.fromisoformat(it["lastTransitionTime"]).timestamp()
            for it in status.get("conditions", ())
            if (it["type"], it["status"]) == ("Ready", "True")
        ]
        own = (it for it in status.get("containerStatuses", ()) if it["name"] in COMPONENTS)
        revision = metadata["labels"]["controller-revision-hash"]
        pod = Pod(
            name,
            metadata["uid"],
            is_outdated=revision != stateful_set["status"].get("updateRevision"),
            has_started=bool(ready_for_s) or any(it.get("started") for it in own),
            is_ready=bool(ready_for_s),
            is_available=any(it >= spec.get("minReadySeconds", 0) for it in ready_for_s),
        )
        pods.append(pod)
    return pods


def next_pod(pods: list[Pod], *, has_turn: bool) -> Pod | None:
    """Returns the pod that can be replaced now, if there is one."""
    outdated = [pod for pod in pods if pod.is_outdated]
    # A pod that has not started serves nobody, and may be waiting for just this change.
    stuck = [pod for pod in outdated if not pod.has_started]
    if stuck and all(pod.has_started for pod in pods if not pod.is_outdated):
        return stuck[0]
    unavailable = [pod for pod in pods if not pod.is_available]
    return next((pod for pod in outdated if has_turn and unavailable in ([], [pod])), None)


class Release:
    """The StatefulSets and pods of one Helm release. Calls raise OSError or HTTPException."""

    def __init__(self, namespace: str, name: str) -> None:
        self.namespace, self.name = namespace, name
        self._pods = f"/api/v1/namespaces/{namespace}/pods"
        self._sets = f"/apis/apps/v1/namespaces/{namespace}/statefulsets"

    def read(self) -> tuple[list[Json], dict[str, Json]]:
        """Returns the StatefulSets in the order of their upgrade, and all pods by name."""
        sets = [_call("GET", f"{self._sets}/{self.name}-{it}") for it in COMPONENTS]
        pods = _call("GET", f"{self._pods}?labelSelector=app.kubernetes.io/instance={self.name}")
        return sets, {pod["metadata"]["name"]: pod for pod in pods["items"]}

    def is_rolling_back(self, pods: dict[str, Json]) -> bool:
        """Whether the hook runs. A pending one does not count, because it may never start."""
        hook = pods.get(f"{self.name}-rollback")
        return hook is not None and hook["status"]["phase"] == "Running"

    def promote(self, stateful_set: Json) -> None:
        """Makes Kubernetes create the pods below the partition from the newest template too."""
        metadata, status = stateful_set["metadata"], stateful_set["status"]
        patch = {
            "metadata": {"resourceVersion": metadata["resourceVersion"]},
            "status": {"currentRevision": status["updateRevision"]},
        }
        _call("PATCH", f"{self._sets}/{metadata['name']}/status", patch)

    def replace(self, pod: Pod) -> None:
        """Evicts a ready pod, which shares the disruption budget with drains. Deletes any other."""
        options = {"preconditions": {"uid": pod.uid}}
        if pod.is_ready:
            eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "deleteOptions": options}
            named = {**eviction, "metadata": {"name": pod.name}}
            _call("POST", f"{self._pods}/{pod.name}/eviction", named)
        else:
            _call("DELETE", f"{self._pods}/{pod.name}", options)


def _call(method: str, path: str, body: Json | None = None) -> Json:
    host, port = os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"])
    context = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
    headers = {
        "Authorization": f"Bearer {(ACCOUNT / 'token').read_text().strip()}",
        "Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json",
    }
    with closing(HTTPSConnection(host, port, timeout=CALL_S, context=context)) as connection:
        connection.request(method, path, json.dumps(body) if body else None, headers)
        response = connection.getresponse()
        if response.status >= 300:
            raise OSError(f"{method} {path}: {response.read(1000).decode(errors='replace')}")
        return dict(json.load(response))


class Controller:
    """Rolls out the values with the given checksum, and leaves any others to its successor."""

    def __init__(self, release: Release, checksum: str) -> None:
        self._release = release
        self._checksum = checksum
        self._paused_until_s = 0.0

    def run(self) -> None:
        """Works until it is stopped. Its pod becomes ready when the rollout is complete."""
        shown = None
        while True:
            try:
                state = self._step()
            except (OSError, HTTPException) as error:
                state = f"retrying: {error}"
            if state != shown:
                print(state or "all pods are up to date and ready", flush=True)
                shown = state
            if not state:
                DONE_FILE.touch()
            time.sleep(POLL_S if state else IDLE_POLL_S)

    def _step(self) -> str:
        """Changes at most one thing. Returns what it did or waits for, and nothing at the end."""
        sets, found = self._release.read()
        if self._release.is_rolling_back(found):
            self._paused_until_s = time.monotonic() + PAUSE_S
        if time.monotonic() < self._paused_until_s:
            return "pausing for a rollback"
        awaited: list[str] = []
        for stateful_set in sets:
            metadata, status = stateful_set["metadata"], stateful_set["status"]
            is_applied = metadata.get("annotations", {}).get("checksum/values") == self._checksum
            if not is_applied or status.get("observedGeneration") != metadata["generation"]:
                return f"waiting for Helm and Kubernetes to update {metadata['name']}"
            if status["currentRevision"] != status["updateRevision"]:
                self._release.promote(stateful_set)
                return f"rolling out {status['updateRevision']}"
            pods = pods_of(stateful_set, found)
            if pod := next_pod(pods, has_turn=not awaited):
                self._release.replace(pod)
                return f"replacing {pod.name}"
            awaited += [pod.name for pod in pods if not pod.is_available]
        return f"waiting for {', '.join(awaited)}" if awaited else ""


def guard_rollback(release: Release, checked: Json, replicas: int, partition: int) -> None:
    """Exits with a reason unless it is safe to return to a revision with these values."""
    advice = (
        "Nothing has changed. Delete Helm's record of the attempt with `kubectl delete secret "
        f"-n {release.namespace} -l owner=helm,name={release.name},status=pending-rollback`. Then "
        "use `helm upgrade` with the earlier values, which checks them against the cluster."
    )
    deadline_s = time.monotonic() + ROLLBACK_WAIT_S
    while not release.is_rolling_back(release.read()[1]):
        if time.monotonic() >= deadline_s:
            sys.exit(f"Kubernetes does not report that this pod runs. {advice}")
        time.sleep(POLL_S)
    while True:
        time.sleep(2 * POLL_S)  # The controller ends its step, sees this pod, and pauses.
        (metanodes, datanodes), found = release.read()
        installed = json.loads(metanodes["metadata"]["annotations"].get("holdfast/checked", "{}"))
        if changed := [name for name, value in checked.items() if installed.get(name) != value]:
            sys.exit(f"This rollback would change {', '.join(changed)}. {advice}")
        if datanodes["spec"]["replicas"] > replicas:
            sys.exit(f"This rollback would remove data nodes. {advice}")
        # Kubernetes replaces the pod above the partition whatever the state of the others.
        others = pods_of(datanodes, found)[::-1][:partition] if partition < replicas else []
        if not (unready := [pod.name for pod in others if not pod.is_ready]):
            return
        if time.monotonic() >= deadline_s:
            sys.exit(f"This rollback would stop a data node while {unready[0]} is down. {advice}")
        print(f"waiting for {', '.join(unready)}", flush=True)


def main(namespace: str, name: str, mode: str, *values: str) -> None:
    """Runs the controller, or the hook that precedes a rollback."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # Process 1 has no default action.
    if mode == "rollback":
        guard_rollback(Release(namespace, name), *map(json.loads, values))
    else:
        Controller(Release(namespace, name), values[0]).run()


if __name__ == "__main__":
    main(*sys.argv[1:])
