"""A Kubernetes cluster of one node, with a real control plane, kubelet and containerd.

    with new_node("example") as node:
        node.apply(manifests)
        pod = node.pod("default", "agent").wait_until_ready()
        pod.run("ls", "/workspace")

It runs in namespaces of its own. Its disk is `folder`, where `log/` has the logs of the daemons and
the pods, and `enter COMMAND` runs a command on the node, such as `enter kubectl get pods -A`.
"""

import fcntl
import os
import shlex
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import yaml

from holdfast.errors import DeadlineExceeded
from holdfast.local_cluster.waiting import wait_for
from ops.programs import find
from tests.support.csi.driver import children_of
from tests.support.kubernetes_rig import images
from tests.support.kubernetes_rig.api import Api
from tests.support.privileges import lacking, require_namespaces, require_root

WAIT_S = 180
NAMESPACES = ("--net", "--mount", "--pid", "--uts", "--ipc")
_PROGRAMS = ("kube-apiserver@1.34", "kubelet", "etcd", "helm", "containerd", "crun")
_HOST_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
_HOST_PROGRAMS = ("findmnt", "ip", "nsenter", "openssl", "setpriv")
_SETTINGS = (
    *("vm/overcommit_memory", "vm/panic_on_oom", "kernel/panic", "kernel/panic_on_oops"),
    *("kernel/keys/root_maxkeys", "kernel/keys/root_maxbytes"),
)
_TASKS = "run/containerd/io.containerd.runtime.v2.task/k8s.io"
_POLL_S = 0.5
_ENTER = """#!/bin/sh
[ /proc/{pid}/cwd -ef "$(dirname "$0")" ] || {{ echo "the node is not running" >&2; exit 1; }}
exec {enter} "$@"
"""


class Node:
    def __init__(self, folder: Path):
        self.folder = folder
        self._unshare: subprocess.Popen | None = None

    @property
    def root(self) -> Path:
        """Where this process sees the node's files."""
        return Path(f"/proc/{(self.folder / 'pid').read_text()}/root")

    @property
    def api(self) -> Api:
        return Api.through_proxy(f"{self.root}/run/rig/api.sock")

    def boot(self) -> None:
        """Starts the node, which ends with this process at the latest."""
        folders = [*(str(find(it).parent) for it in _PROGRAMS), _HOST_PATH]
        variables = ["env", "-i", f"PATH={':'.join(folders)}", f"HOME={self.folder}"]
        variables.append(f"KUBECONFIG={self.folder}/config")
        command = ["setpriv", "--pdeathsig=KILL", "unshare", *NAMESPACES, "--fork", "--kill-child"]
        command += ["--mount-proc", *variables, "bash", Path(__file__).with_name("boot.sh")]
        command += [sys.executable, find("host-local").parent]
        with (log := self.folder / "boot.log").open("a") as output:
            self._unshare = subprocess.Popen(
                command, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=output, stderr=output
            )
        (pid,) = wait_for("the first process", lambda: children_of(self._unshare.pid), WAIT_S)
        (self.folder / "pid").write_text(str(pid))
        enter = shlex.join(["nsenter", f"--target={pid}", *NAMESPACES, "--wd", *variables])
        (self.folder / "enter").write_text(_ENTER.format(pid=pid, enter=enter))
        (self.folder / "enter").chmod(0o755)

        def is_up():
            assert self._unshare.poll() is None, f"{log.read_text()}\nsee {self.folder}/log"
            with suppress(OSError):
                self.api.request("/api/v1/namespaces/default/serviceaccounts/default")
                return self.api.items("/api/v1/nodes")

        wait_for("the start of the node", is_up, WAIT_S)

    def cut_power(self) -> None:
        """Kills every process at once. What they have written stays, even if it was not synced."""
        assert self._unshare, "only the process that has booted a node can cut its power"
        for first in children_of(self._unshare.pid) if self._unshare.poll() is None else ():
            os.kill(first, signal.SIGKILL)
        self._unshare.wait(WAIT_S)  # The first process ends only after all the others.

    def run(self, *command, stdin: str = "", status: int = 0, limit_s: float = WAIT_S) -> str:
        """Runs a command on the node. Returns its output, with its errors if it is to fail."""
        words = [self.folder / "enter", *command]
        done = subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=limit_s)
        assert done.returncode == status, done.stdout + done.stderr
        return (done.stdout + (done.stderr if status else "")).strip()

    def kubectl(self, *words, **options) -> str:
        return self.run("kubectl", *words, **options)

    def helm(self, *words, **options) -> str:
        return self.run("helm", *words, limit_s=3 * WAIT_S, **options)

    def apply(self, *manifests: str | dict, namespace: str = "default") -> None:
        """Each manifest is an object, or a text in YAML."""
        texts = (it if isinstance(it, str) else yaml.safe_dump(it) for it in manifests)
        self.kubectl("apply", f"--namespace={namespace}", "-f-", stdin="\n---\n".join(texts))

    def pod(self, namespace: str, name: str) -> "Pod":
        return Pod(self, namespace, name)

    def pod_objects(self, namespace: str) -> dict[str, dict]:
        found = self.api.items(f"/api/v1/namespaces/{namespace}/pods")
        return {it["metadata"]["name"]: it for it in found}

    def wait_for(self, what: str, condition: Callable, limit_s: float = WAIT_S):
        """Returns the condition's first true result. A failure shows the pods and the warnings."""

        def patiently():
            return condition() or threading.Event().wait(_POLL_S)

        try:
            return wait_for(what, patiently, limit_s)
        except DeadlineExceeded as error:
            raise AssertionError(f"{error}\n{self.describe()}") from None

    def describe(self) -> str:
        warnings = self.kubectl("events", "--all-namespaces", "--types=Warning").splitlines()
        return "\n".join([self.kubectl("get", "pods", "--all-namespaces"), *warnings[-20:]])


def require_rig() -> None:
    require_root("run containers")
    require_namespaces(*NAMESPACES, "--fork")
    if missing := [it for it in _HOST_PROGRAMS if shutil.which(it, path=_HOST_PATH) is None]:
        lacking(f"needs {', '.join(missing)}: install iproute2, openssl and util-linux")
    if not Path("/dev/fuse").exists():
        lacking("needs /dev/fuse")


def host_state() -> dict:
    """What a kubelet changes on its host if it can: six settings of the kernel, and the cgroups.

    It would make those at the top of a hierarchy, or below its own. Those that lie deeper
    elsewhere belong to other programs, and come and go.
    """
    settings = {it: Path("/proc/sys", it).read_text() for it in _SETTINGS}
    own = {it.split(":", 2)[2] for it in Path("/proc/self/cgroup").read_text().splitlines()}
    cgroups = set()
    for line in Path("/proc/self/mounts").read_text().splitlines():
        _, top, kind, *_ = line.split()
        if kind in ("cgroup", "cgroup2"):
            cgroups |= {str(it) for it in Path(top).iterdir() if it.is_dir()}
            cgroups |= {it for path in own - {"/"} for it, _, _ in os.walk(top + path)}
    return settings | {"cgroups": sorted(cgroups)}


@contextmanager
def new_node(name: str) -> Iterator[Node]:
    """Boots a node with an empty disk. Afterwards only its logs stay, until the name is reused."""
    folder = images.CACHE / "nodes" / name
    folder.parent.mkdir(parents=True, exist_ok=True)
    with folder.with_suffix(".lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise AssertionError(f"another run is using the node in {folder}") from None
        shutil.rmtree(folder, ignore_errors=True)
        (folder / "lib").mkdir(parents=True)
        images.copy_store(folder / "lib/containerd")
        node = Node(folder)
        try:
            node.boot()
            yield node
        finally:
            node.cut_power()
            for large in ("lib", "etcd"):
                shutil.rmtree(folder / large, ignore_errors=True)


def is_ready(pod: dict) -> bool:
    ready = {it["type"] for it in pod["status"].get("conditions", ()) if it["status"] == "True"}
    return "Ready" in ready and "deletionTimestamp" not in pod["metadata"]


@dataclass(frozen=True)
class Pod:
    """The pod of this name, which need not exist yet."""

    node: Node
    namespace: str
    name: str

    def get(self) -> dict | None:
        return self.node.pod_objects(self.namespace).get(self.name)

    def wait_until_ready(self) -> "Pod":
        def holds():
            if (found := self.get()) and found["status"]["phase"] == "Failed":
                assert "deletionTimestamp" in found["metadata"], self.log()[-5000:]
            return found and is_ready(found)

        self.node.wait_for(f"{self.name} being ready", holds)
        return self

    def wait_until_ended(self) -> str:
        """Returns `Succeeded` or `Failed`."""
        ends = {"Succeeded", "Failed"}
        (phase,) = self.node.wait_for(
            f"the end of {self.name}", lambda: ends & {self.get()["status"]["phase"]}
        )
        return phase

    def restarts(self) -> int:
        return sum(it["restartCount"] for it in self.get()["status"]["containerStatuses"])

    def run(self, *command, **options) -> str:
        words = ("exec", "--stdin", "--quiet", f"--namespace={self.namespace}", self.name, "--")
        return self.node.kubectl(*words, *command, **options)

    def shell(self, script: str, **options) -> str:
        return self.run("sh", "-ec", script, **options)

    def log(self) -> str:
        return self.node.kubectl("logs", f"--namespace={self.namespace}", self.name)

    def processes(self) -> dict[int, list[str]]:
        """The command lines of the first container's processes, by their ids on the node."""
        first = self.get()["status"]["containerStatuses"][0]["containerID"].rpartition("/")[2]
        root, found = self.node.root / _TASKS / first / "rootfs", {}
        for process in self.node.root.glob("proc/[0-9]*"):
            with suppress(OSError):  # It has ended meanwhile.
                if (process / "root").samefile(root):
                    found[int(process.name)] = (process / "cmdline").read_text().split("\0")
        return found

    def signal(self, number: signal.Signals, *words: str) -> None:
        """Signals the processes that have all these words in their command lines."""
        chosen = [pid for pid, command in self.processes().items() if set(words) <= set(command)]
        assert chosen, f"{self.name} has no process with {words}: {self.processes()}"
        self.node.run("bash", "-c", f"kill -{number.value} {' '.join(map(str, chosen))}")
