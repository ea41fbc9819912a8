"""Pods that write numbered files without end, and print the number of each acknowledged one.

Each also reads earlier files, and fails at its first error.
"""

from holdfast_kvstore.version import VERSION
from tests.support.kubernetes_rig.cluster import CONNECT, NAMESPACE, Cluster, client_pod
from tests.support.kubernetes_rig.node import Pod
from tests.support.kubernetes_rig.workspace import Workspace

_CONTENT = """
import itertools, os, pathlib, random, threading
def content(number):
    generator = random.Random(number)
    return generator.randbytes(generator.randrange(1, 128 << 10))
"""
_THROUGH_THE_LIBRARY = """
volume = cluster.volume({name!r}, create=True, redundancy="mirror:2")
put, get = volume.put, volume.get
"""
_THROUGH_A_MOUNT = """
def put(name, data):
    with open(f"/workspace/{name}", "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
def get(name):
    return pathlib.Path("/workspace", name).read_bytes()
"""
_WRITE = """
for number in itertools.count():
    put(str(number), content(number))
    print(number, flush=True)
    earlier = random.randint(0, number)
    assert get(str(earlier)) == content(earlier), earlier
    threading.Event().wait(0.25)
"""
_CHECK = """
volume = cluster.volume({volume!r})
print([it for it in range({count}) if volume.get(str(it)) != content(it)])
"""


class Load:
    def __init__(self, cluster: Cluster, pod: Pod, volume: str):
        self._cluster, self.pod, self._volume = cluster, pod.wait_until_ready(), volume
        self.wait_for_progress()

    @classmethod
    def through_the_library(cls, cluster: Cluster, name: str, tag: str = VERSION) -> "Load":
        """Starts a pod with this tag of the image. It and its volume have the given name."""
        script = CONNECT + _CONTENT + _THROUGH_THE_LIBRARY.format(name=name) + _WRITE
        manifest = client_pod(name, "python", "-c", script, tag=tag)
        manifest["spec"]["restartPolicy"] = "Never"
        cluster.node.apply(manifest, namespace=NAMESPACE)
        return cls(cluster, cluster.node.pod(NAMESPACE, name), name)

    @classmethod
    def through_a_mount(cls, cluster: Cluster, workspace: Workspace, name: str) -> "Load":
        """Starts a pod that mounts a claim with write-back. Both have the given name."""
        volume = workspace.claim(name, "write-back", redundancy="mirror:2")
        pod = workspace.pod(name, name, "python3", "-c", _CONTENT + _THROUGH_A_MOUNT + _WRITE)
        return cls(cluster, pod, volume)

    def acknowledged(self) -> int:
        return sum(it.isdigit() for it in self.pod.log().splitlines())

    def wait_for_progress(self) -> None:
        """Returns after further writes. It fails if any call has failed so far."""
        wanted = self.acknowledged() + 10

        def has_advanced():
            assert self.pod.get()["status"]["phase"] == "Running", self.pod.log()[-3000:]
            return self.acknowledged() >= wanted

        self._cluster.node.wait_for("further writes", has_advanced)

    def check(self) -> None:
        """Reads every file that was acknowledged, through the library of another pod."""
        count = self.acknowledged()
        assert count >= 10
        script = _CONTENT + _CHECK.format(volume=self._volume, count=count)
        assert self._cluster.python(script) == "[]"
