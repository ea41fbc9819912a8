"""All processes of the node end at once, and it boots again."""

import pytest

from tests.support.kubernetes_rig.load import Load

pytestmark = pytest.mark.heavy
WRITE = """
import itertools, os, threading
for number in itertools.count():
    with open(f"/workspace/{number}", "w") as file:
        file.write(f"{number}\\n" * 1000)
        file.flush()
        os.fsync(file.fileno())
    print(number, flush=True)
    threading.Event().wait(0.25)
"""
CHECK = """
import pathlib, sys
files = {it: pathlib.Path(f"/workspace/{it}") for it in range(int(sys.argv[1]))}
print([number for number, it in files.items() if it.read_text() != f"{number}\\n" * 1000])
"""


def test_what_was_acknowledged_is_there_after_a_power_failure(cluster, workspace):
    node = cluster.node
    workspace.claim("work", "write-back")
    reader = workspace.pod("reader", "work", sub_path="part")
    writer = workspace.pod("writer", "work", "python3", "-c", WRITE)
    load = Load(cluster, workspace.name)
    node.wait_for("ten files", lambda: len(writer.log().split()) >= 10)

    returning = [reader, cluster.client, *cluster.pods("metanode"), *cluster.pods("datanode")]
    before = {pod: pod.restarts() for pod in returning}
    node.cut_power()
    node.boot()
    node.wait_for("the restarts", lambda: all(pod.restarts() > it for pod, it in before.items()))
    cluster.wait_until_ready()
    reader.wait_until_ready()
    cluster.client.wait_until_ready()

    load.check()
    count = int(writer.log().split()[-1]) + 1
    assert count >= 10 and reader.run("python3", "-c", CHECK, str(count)) == "[]"
    assert reader.shell("echo again >/part/a; cat /workspace/part/a") == "again"
    cluster.client.run("holdfast", "validate", "--deadline=30s", "--duration=0", "--data-nodes=3")
