"""Daemons of 0.4.0 are upgraded one at a time, under the load of old and new clients.

`make build/release-COMMIT.stamp` builds a release from the repository's history.
"""

from __future__ import annotations

import subprocess
import sys
from contextlib import ExitStack

import pytest
import tomli_w

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.upgrade import LEVEL_MIN
from holdfast_kvstore.version import VERSION
from holdfast_metanode.upgrade.rules import LEVEL_MAX
from tests.support.client.blocks import check_blocks
from tests.support.patience import PATIENT
from tests.upgrade import folder_contents as contents
from tests.upgrade import kv_load, volume_folders
from tests.upgrade.release_cluster import (
    BUILD_S,
    DEADLINE_S,
    ROOT,
    Load,
    ReleaseCluster,
    as_release,
    runs_release,
)
from tests.upgrade.test_volume_folders import check_whole, unpack
from tests.upgrade.volume_use import use_volumes

pytestmark = [pytest.mark.heavy, pytest.mark.process, pytest.mark.timeout(BUILD_S + 1200)]


def connect(cluster, key=None):
    key = key or f"file:{cluster.key_file}"
    return holdfast.connect(cluster.members, tenant="load", key=key, timeouts=PATIENT)


def wait_for_versions(cluster, of_data_nodes):
    def are_shown():
        found = cluster.admin.status()
        versions = sorted((node.load.version for node in found.nodes), reverse=True)
        return versions == of_data_nodes and {it.version for it in found.members} == {VERSION}

    wait_for("the versions in the status", are_shown, DEADLINE_S)


def raise_level(cluster):
    assert cluster.admin.status().level == LEVEL_MIN
    wait_for("the levels", lambda: cluster.admin.status().level_max == LEVEL_MAX, DEADLINE_S)
    cluster.admin.raise_level(LEVEL_MAX)


def test_rolling_upgrade_under_load(tmp_path):
    with ExitStack() as stack:
        cluster = ReleaseCluster(tmp_path, "5eaaf4c0")
        stack.callback(cluster.stop)
        cluster.start()
        loads = []
        for name in ("old", "new"):
            loads.append(Load(name, cluster, is_release=name == "old"))
            stack.callback(loads[-1].process.kill)
            loads[-1].wait_for_progress()
        assert [runs_release(load.process.pid) for load in loads] == [True, False]
        for daemon in cluster.daemons:
            cluster.upgrade(daemon)
            for load in loads:
                load.wait_for_progress()
        raise_level(cluster)

        use_volumes(lambda key=None: connect(cluster, key))
        for load in loads:
            load.wait_for_progress()
            load.stop()
        keys = [key for load in loads for key in load.acknowledged()]
        print(f"{len(keys)} keys were acknowledged in each space")
        with connect(cluster) as client:
            for stored, space in kv_load.open_spaces(client).items():
                found = contents.get(space, keys)
                if stored.storage_class == "cache":
                    found = {key: block for key, block in found.items() if block != "MISS"}
                    assert len(found) > len(keys) / 2
                assert found == {key: stored.block(key, 0) for key in found}, stored


def test_cached_blocks_of_the_last_release_are_found_throughout(tmp_path):
    """The release's own client stores them, and its engines' spaces keep their redundancy."""
    store = (
        "import sys, holdfast; from tests.support.client.blocks import put_blocks\n"
        "with holdfast.connect(sys.argv[2:], tenant='load', key=sys.argv[1]) as cluster:\n"
        "    put_blocks(cluster.space('kv', block_bytes=4096, create=True), 0, 300)"
    )
    with ExitStack() as stack:
        cluster = ReleaseCluster(tmp_path, "5eaaf4c0")
        stack.callback(cluster.stop)
        cluster.start()
        command = (*cluster.as_release, sys.executable, "-c", store, f"file:{cluster.key_file}")
        subprocess.run([*command, *cluster.members], cwd=ROOT, check=True, timeout=DEADLINE_S)
        for daemon in cluster.daemons:
            cluster.upgrade(daemon)
            with connect(cluster) as client:
                space = client.space("kv", block_bytes=4096, redundancy="auto", create=True)
                assert space.redundancy == "single"
                check_blocks(space, 0, 300)


def test_rolling_upgrade_of_volumes_and_topics_under_load(tmp_path):
    with ExitStack() as stack:
        cluster = ReleaseCluster(tmp_path, "5eaaf4c0")
        stack.callback(cluster.stop)
        cluster.start()
        loads = {}
        for name in ("old", "new"):
            loads[name] = Load(name, cluster, is_release=name == "old", program="volume_load")
            stack.callback(loads[name].process.kill)
            loads[name].wait_for_progress()
        assert [runs_release(load.process.pid) for load in loads.values()] == [True, False]

        def wait_for_progress():
            for load in loads.values():
                load.wait_for_progress()

        for daemon in cluster.metadata_nodes:
            cluster.upgrade(daemon)
            for leader in (1, 3):  # Each release leads members of the other.
                cluster.admin.transfer_leader(leader)
                wait_for_progress()
        for upgraded, daemon in enumerate(cluster.data_nodes):
            wait_for_versions(cluster, [VERSION] * upgraded + ["0.4.0"] * (3 - upgraded))
            cluster.upgrade(daemon)
            wait_for_progress()
        raise_level(cluster)
        for _ in range(4):
            wait_for_progress()

        for name, load in loads.items():
            load.stop()
            steps = str(len(load.acknowledged()))
            print(f"the {name} client has made {steps} steps")
            check = ("tests.upgrade.volume_load", "--check", steps, name, str(cluster.key_file))
            for prefix in (cluster.as_release, ()):
                command = (*prefix, sys.executable, "-m", *check, *cluster.members)
                subprocess.run(command, cwd=ROOT, check=True, timeout=DEADLINE_S)
        assert {it.check for it in cluster.admin.status().problems} <= {"backup"}  # None is set up.


def test_nodes_of_0_3_0_are_refused_until_everything_is_stopped_and_upgraded(tmp_path):
    def is_logged(daemon, text):
        return lambda: f"{text} is older than 0.4.0" in daemon.log_path.read_text()

    with ExitStack() as stack:
        cluster = ReleaseCluster(tmp_path, "b771c80f")
        stack.callback(cluster.stop)
        cluster.start()
        store = (
            "import sys, holdfast\n"
            "with holdfast.connect(sys.argv[2:], tenant='load', key=sys.argv[1]) as cluster:\n"
            "    volume = cluster.volume('stars', create=True)\n"
            "    volume.batch.put({'public/*a': b'1', 'public/a': b'2'})\n"
            "    print(cluster.keys.create(prefixes=['public/*']).token, end='')"
        )
        command = (*cluster.as_release, sys.executable, "-c", store, f"file:{cluster.key_file}")
        token = subprocess.check_output([*command, *cluster.members], text=True, timeout=DEADLINE_S)
        too_low = "the cluster is at feature level 9"
        with connect(cluster) as client, pytest.raises(holdfast.FailedPrecondition, match=too_low):
            client.volumes()
        early = cluster.data_nodes[-1]
        early.launcher = ()
        early.restart()
        wait_for("the refusal", lambda: too_low in early.log_path.read_text(), DEADLINE_S)
        first, *others = cluster.metadata_nodes
        first.launcher = ()
        first.restart()
        wait_for("the refusal", is_logged(first, "metadata node 2"), DEADLINE_S)
        for member in others:
            member.launcher = ()
            member.restart()
        wait_for("the refusal", is_logged(cluster.data_nodes[0], "this data node"), DEADLINE_S)
        cluster.kill()
        for daemon in cluster.daemons:
            daemon.launcher = ()
        cluster.start()
        put = store.replace("'stars'", "'late'").replace("b'1'", "bytes(100_000)")
        command = (*cluster.as_release, sys.executable, "-c", put, f"file:{cluster.key_file}")
        old = subprocess.run([*command, *cluster.members], capture_output=True, timeout=DEADLINE_S)
        assert old.returncode and b"older than 0.4.0" in old.stderr
        with connect(cluster, token) as client:  # Its star is an ordinary character.
            assert client.volume("stars").get("public/*a") == b"1"
            with pytest.raises(holdfast.PermissionDenied):
                client.volume("stars").get("public/a")


def test_a_restore_by_0_3_0_is_finished_after_the_upgrade(tmp_path):
    folder = unpack(tmp_path, "b771c80f", "plain")
    config = folder / "restoring.toml"
    member = {"id": 1, "data": "meta-1/state", "listen": "127.0.0.1:7300"}
    cluster = {
        "secret": "file:cluster.secret",
        "initial_members": [{"id": 1, "address": member["listen"]}],
    }
    config.write_text(tomli_w.dumps({"member": member, "cluster": cluster}))
    restore = ("backup", "restore", folder / "backup.hfb", "--config", config, "--force")
    command = (*as_release("b771c80f"), sys.executable, "-m", "holdfast", *restore)
    subprocess.run(command, check=True, timeout=DEADLINE_S)
    with holdfast.LocalCluster(volume_folders.layout("plain"), folder) as local:
        local.admin.backups.keep_restored_keys()
        check_whole(local)
