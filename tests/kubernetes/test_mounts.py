"""Pods keep their mounts when the mounter is replaced or killed, and need not be root."""

import signal
from collections import Counter
from pathlib import Path

import pytest

from holdfast_kvstore.version import VERSION
from tests.support.kubernetes_rig import agent
from tests.support.kubernetes_rig.cluster import NAMESPACE

pytestmark = pytest.mark.heavy
REPLACEMENT_S, RECOVERY_S = 180, 60
TRY_LOCKS = """
import fcntl, sys, threading, time
files = {fcntl.flock: open("/workspace/flock", "r+"), fcntl.lockf: open("/workspace/lockf", "r+")}
taken, end_s = set(), time.monotonic() + float(sys.argv[1])
while len(taken) < 2 and time.monotonic() < end_s:
    for lock, file in files.items():
        try:
            lock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            taken.add(lock)
        except BlockingIOError:
            threading.Event().wait(0.2)
print(len(taken))
"""
BEYOND_THE_LEASE_S = "20"
"""The locks of a mount that has ended outlast it by 15 s."""
HOLD_FILES = """
import os, pathlib, threading
files = [os.open(f"{it}/open", os.O_RDWR | os.O_CREAT) for it in ("/workspace", "/part")]
for file in files:
    os.write(file, b"durable")
    os.fsync(file)
print("opened", flush=True)
while not pathlib.Path("/tmp/recovered").exists():
    threading.Event().wait(0.1)
for file in files:
    try:
        os.write(file, b" and more")
        os.fsync(file)
        print("written", flush=True)
    except OSError:
        print("refused", flush=True)
threading.Event().wait()
"""


def upgrade_the_image(cluster):
    (mounter,) = cluster.pods("csi-mounter")
    is_next = mounter.get()["spec"]["containers"][0]["image"].endswith(":next")
    cluster.upgrade(f"csi.image.tag={VERSION if is_next else 'next'}", "--wait")


def restart_the_rollout(cluster):
    cluster.node.kubectl("rollout", "restart", "daemonset/holdfast-csi-mounter", "-n", NAMESPACE)


def delete_the_pod(cluster):
    (mounter,) = cluster.pods("csi-mounter")
    cluster.node.kubectl("delete", "pod", mounter.name, "-n", NAMESPACE, "--wait=false")


def wait_for_more_rounds(pod):
    def rounds():
        assert pod.get()["status"]["phase"] == "Running", pod.log()[-5000:]
        return Counter(it.partition(" ")[0] for it in pod.log().splitlines())

    before = rounds()

    def has_advanced():
        now = rounds()
        return all(now[it] >= before[it] + 2 for it in ("fsx", "commit", "append"))

    pod.node.wait_for(f"further rounds of {pod.name}", has_advanced)


@pytest.mark.parametrize("replace", [upgrade_the_image, restart_the_rollout, delete_the_pod])
def test_working_pods_do_not_notice_that_the_mounter_is_replaced(cluster, workspace, replace):
    node, script, agents, rivals = cluster.node, Path(agent.__file__).read_text(), [], []
    for name, options in (("plain", ()), ("write-back", ("write-back",))):
        workspace.claim(name, *options, uid="1000", gid="1000")
        agents.append(workspace.pod(name, name, "python3", "-c", script))
        rivals.append(workspace.pod(f"{name}-rival", name))
    for pod in agents:
        wait_for_more_rounds(pod)

    (old,) = cluster.pods("csi-mounter")
    replace(cluster)
    node.wait_for("the end of the old mounter", lambda: old.get() is None, REPLACEMENT_S)
    cluster.wait_until_ready()

    for pod in agents:
        wait_for_more_rounds(pod)
    for rival, trying_s in zip(rivals, (BEYOND_THE_LEASE_S, "1"), strict=True):
        assert rival.run("python3", "-c", TRY_LOCKS, trying_s) == "0"
    for pod, rival in zip(agents, rivals, strict=True):
        pod.run("touch", "/tmp/stop")
        assert pod.wait_until_ended() == "Succeeded", pod.log()[-5000:]
        assert rival.run("python3", "-c", TRY_LOCKS, "60") == "2"
        rival.run("git", "-C", "/workspace/repository", "fsck", "--strict")


@pytest.mark.parametrize("victim", ["mount", "mounter"])
def test_a_killed_mount_comes_back_in_a_running_container(cluster, workspace, victim):
    volume = workspace.claim("work")
    pod = workspace.pod("agent", "work", "python3", "-c", HOLD_FILES, sub_path="part")
    cluster.node.wait_for("the open files", lambda: "opened" in pod.log())

    (mounter,) = cluster.pods("csi-mounter")
    words = ("mount", f"holdfast://{volume}") if victim == "mount" else ("csi", "mounter")
    mounter.signal(signal.SIGKILL, *words)
    write = "echo new >/workspace/new && echo new >/part/new && sync /part/new && echo back || true"
    cluster.node.wait_for("the mount's return", lambda: pod.shell(write) == "back", RECOVERY_S)

    assert pod.run("cat", "/workspace/part/new") == "new"
    pod.run("touch", "/tmp/recovered")
    cluster.node.wait_for("the writes to open files", lambda: len(pod.log().split()) == 3)
    assert pod.log().split() == ["opened", "refused", "refused"]
    assert pod.run("cat", "/workspace/open", "/part/open") == "durable" * 2
    assert pod.restarts() == 0
    cluster.wait_until_ready()


@pytest.mark.parametrize("owner", ["0", "1000"])
def test_fs_group_lets_a_pod_write_to_its_claim_and_to_a_new_sub_path(workspace, owner):
    workspace.claim("work", uid=owner, gid=owner, mode="0755")
    pod = workspace.pod("agent", "work", sub_path="new/cache", fsGroup=2000)
    pod.shell("echo a >/workspace/a; mkdir /part/folder; echo b >/part/folder/b")
    assert pod.run("cat", "/workspace/a", "/workspace/new/cache/folder/b").split() == ["a", "b"]
    assert (
        pod.run("stat", "--format=%g", "/workspace", "/part", "/part/folder/b").split()
        == ["2000"] * 3
    )


def test_mount_options_let_a_pod_edit_what_another_protocol_has_put(cluster, workspace):
    volume = workspace.claim("work", "uid=1000", "gid=3000")
    cluster.python(f"cluster.volume({volume!r}).put('folder/a', b'put')")
    pod = workspace.pod("agent", "work")
    owners = pod.run("stat", "--format=%u:%g", "/workspace/folder", "/workspace/folder/a")
    assert owners.split() == ["1000:3000"] * 2
    pod.shell("cd /workspace/folder; printf ' and edited' >>a; mv a b")
    read = f"print(cluster.volume({volume!r}).get('folder/b').decode())"
    assert cluster.python(read) == "put and edited"
