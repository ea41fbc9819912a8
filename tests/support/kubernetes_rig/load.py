"""A client that writes files without end, and prints which of them the cluster has acknowledged."""

from holdfast_kvstore.version import VERSION
from tests.support.kubernetes_rig.cluster import CONNECT, NAMESPACE, Cluster, client_pod

_CONTENT = """
import random
def content(number):
    generator = random.Random(number)
    return generator.randbytes(generator.randrange(1, 128 << 10))
"""
_WRITE = """
import itertools, threading
volume = cluster.volume({name!r}, create=True, redundancy="mirror:2")
for number in itertools.count():
    volume.put(str(number), content(number))
    print(number, flush=True)
    earlier = random.randint(0, number)
    assert volume.get(str(earlier)) == content(earlier), earlier
    threading.Event().wait(0.25)
"""
_CHECK = """
volume = cluster.volume({name!r})
print([it for it in range({count}) if volume.get(str(it)) != content(it)])
"""


class Load:
    """A pod and a volume of this name. The pod fails at its first error."""

    def __init__(self, cluster: Cluster, name: str, tag: str = VERSION):
        self._cluster, self.pod = cluster, cluster.node.pod(NAMESPACE, name)
        script = CONNECT + _CONTENT + _WRITE.format(name=name)
        manifest = client_pod(name, "python", "-c", script, tag=tag)
        manifest["spec"]["restartPolicy"] = "Never"
        cluster.node.apply(manifest, namespace=NAMESPACE)
        self.pod.wait_until_ready()
        self.wait_for_progress()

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
        """Reads every file that was acknowledged."""
        count = self.acknowledged()
        assert count >= 10
        script = _CONTENT + _CHECK.format(name=self.pod.name, count=count)
        assert self._cluster.python(script) == "[]"
