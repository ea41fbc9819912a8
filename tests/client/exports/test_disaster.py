"""Exports to a real MinIO under writes and kills, loses the cluster, and restores another."""

import os
import random
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from threading import Event

import pyarrow as pa
import pytest

import holdfast
from holdfast import exports
from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.tables.warehouse import Warehouse
from tests.support.client.command_runner import runner
from tests.support.patience import PATIENT
from tests.support.volumes.trees import lasting_tree_of

pytestmark = [pytest.mark.full, pytest.mark.programs]
ROWS = pa.table({"n": range(1000)})
LAYOUT = holdfast.LocalLayout(arena_mib=256, flash_mib=2048, down_after_ms=60_000)


@contextmanager
def cluster_in(folder):
    with holdfast.LocalCluster(LAYOUT, folder) as running:
        with running.connect(timeouts=PATIENT) as cluster:
            yield cluster, runner(running, folder.parent / "context.toml")


@contextmanager
def under_writes(volume):
    def write():
        chance = random.Random(0)
        while not stop.wait(0.02):
            path = f"busy/{chance.randrange(5)}/{chance.randrange(20)}"
            volume.put(path, chance.randbytes(chance.choice([10, 20_000])))
            chance.choice([volume.delete, volume.stat, lambda it: volume.append(it, b"more")])(path)

    stop = Event()
    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            stop.set()
            writer.result(120)


def kill_when(is_due, context, *arguments):
    """Starts the command, kills it, and returns whether it was still running."""
    command = [sys.executable, "-m", "holdfast_cli", "--deadline=60", "volume", *arguments]
    with subprocess.Popen(command, env=os.environ | {"HOLDFAST_CONTEXT": str(context)}) as process:
        try:
            wait_for("progress", lambda: process.poll() is not None or is_due(), 300)
        finally:
            process.kill()
    assert process.returncode <= 0
    return process.returncode < 0


def fill(cluster):
    volume = cluster.volume("lake", create=True)
    volume.batch.put({f"small/{it}": os.urandom(it) for it in range(3000)})
    volume.link("small/2000", "hard")
    volume.symlink("small/7", "soft")
    Warehouse(volume).create_namespace("sales")
    Warehouse(volume).create_table("sales.orders", ROWS.schema).append(ROWS)
    index = cluster.vector_index("lake", "books", create=True, dimension=2, metric="euclidean")
    index.put([f"key-{it}" for it in range(300)], [[it, 1] for it in range(300)])
    return volume


def check_table_and_index(cluster, name):
    table = Warehouse(cluster.volume(name)).load_table("sales.orders")
    assert table.scan().to_arrow()["n"].to_pylist() == ROWS["n"].to_pylist()
    table.append(ROWS)
    assert table.scan().to_arrow().num_rows == 2000
    index = cluster.vector_index(name, "books")
    index.put(["new"], [[42.5, 1]])
    assert [it.key for it in index.query([42.1, 1], top_k=2)] == ["key-42", "new"]


def test_a_destroyed_cluster_is_restored_from_minio(tmp_path, minio, minio_bucket):
    url, context, trees, kills = f"s3://{minio_bucket}/lake", tmp_path / "context.toml", {}, 0

    def note_state():
        """The newest state's snapshot is always there, and is what that state must hold."""
        state = exports.list_states(url)[-1]
        if state.number not in trees:
            trees[state.number] = lasting_tree_of(cluster.volume(f"lake@{state.snapshot}"))

    with cluster_in(tmp_path / "old") as (cluster, run), closing(minio.client()) as s3:
        volume = fill(cluster)

        def keys():
            return {it["Key"] for it in s3.list_objects_v2(Bucket=minio_bucket).get("Contents", ())}

        with under_writes(volume):
            for turn, folder in enumerate(["data", "data", "manifests", "states"]):
                volume.put(f"large/{turn % 2}", os.urandom(70 << 20))
                old = keys()

                def has_written(old=old, folder=folder):
                    return any(it.startswith(f"lake/{folder}/") for it in keys() - old)

                kills += kill_when(has_written, context, "export", "lake", url, "--keep=4")
                if turn:
                    run("volume", "import", url, "--verify")
                    note_state()
                run("volume", "export", "lake", url, "--keep=4")
                note_state()
        run("volume", "export", "lake", url)
        note_state()
        assert len(volume.snapshots()) == 1
        last = lasting_tree_of(volume)
    assert kills
    shutil.rmtree(tmp_path / "old")

    with cluster_in(tmp_path / "new") as (cluster, run):

        def has_begun():
            return "lake" in cluster.volumes() and cluster.volume("lake").info().files > 10

        assert kill_when(has_begun, context, "import", url, "lake")
        run("volume", "import", url, "lake")
        assert lasting_tree_of(cluster.volume("lake")) == last
        check_table_and_index(cluster, "lake")
        earlier = min(it.number for it in exports.list_states(url) if it.number in trees)
        assert earlier < max(trees)
        run("volume", "import", url, "earlier", f"--state={earlier}")
        assert lasting_tree_of(cluster.volume("earlier")) == trees[earlier]
        check_table_and_index(cluster, "earlier")
        run("volume", "export", "lake", url, "--adopt")
        run("volume", "import", url, "--verify")
