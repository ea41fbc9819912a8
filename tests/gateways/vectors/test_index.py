"""`Cluster.vector_index`: against brute force, with several writers, and with edited files."""

import contextlib
import random
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, HTTPServer

import lance
import numpy as np
import pytest

import holdfast
from holdfast._vectors import maintenance, mount
from holdfast._vectors.manifests import manifest_path
from holdfast.local_cluster.waiting import wait_for
from tests.support.patience import PATIENT
from tests.support.rounds import draw_seed, full_only, rounds
from tests.support.s3.clients import WAIT_S
from tests.support.vectors.datasets import DIRECTORY, distances, download, files, keys_of


@pytest.fixture
def connect(served, volume):
    """Opens the index through a new client, which has its own caches."""
    with contextlib.ExitStack() as clients:

        def open_index(name=volume.name, **settings):
            cluster = clients.enter_context(served.connect(timeouts=PATIENT))
            return cluster.vector_index(name, "books", create=bool(settings), **settings)

        yield open_index


@pytest.mark.parametrize("metric", ["cosine", full_only("euclidean")])
def test_random_calls_match_brute_force(connect, metric, monkeypatch):
    # So few vectors make at most 16 partitions, all of which a search reads.
    monkeypatch.setattr(maintenance, "_UNINDEXED_ROWS_MAX", 16)
    print("seed", seed := draw_seed())
    choose, numbers = random.Random(seed), np.random.default_rng(seed)
    clients, model = [connect(dimension=5, metric=metric), connect()], {}
    for _ in range(rounds(16, 400)):
        writer, reader = choose.choices(clients, k=2)
        keys = [f"k{number}" for number in choose.sample(range(200), choose.randint(1, 60))]
        if (draw := choose.random()) < 0.6:
            matrix = numbers.normal(size=(len(keys), 5)).astype(np.float32)
            metadata = [{"n": choose.randrange(10)} if choose.random() < 0.8 else {} for _ in keys]
            writer.put(keys, matrix, metadata)
            model |= dict(zip(keys, zip(matrix, metadata, strict=True), strict=True))
        elif draw < 0.85:
            writer.delete(keys)
            model = {key: value for key, value in model.items() if key not in keys}
        else:
            writer.optimize()
        assert keys_of(reader.list()) == sorted(model) and reader.count() == len(model)
        got = reader.get(keys)
        assert keys_of(got) == [key for key in keys if key in model]
        assert all((it.data == model[it.key][0]).all() for it in got)
        query, least = numbers.normal(size=5), choose.choice([None, 0, 5, 9])
        kept = [key for key in model if least is None or model[key][1].get("n", -1) >= least]
        exact = distances(np.reshape([model[key][0] for key in kept], (-1, 5)), query, metric)
        found = reader.query(query, 7, filter=None if least is None else {"n": {"$gte": least}})
        assert keys_of(found) == [kept[row] for row in np.argsort(exact)[:7]]
        assert [it.distance for it in found] == pytest.approx(np.sort(exact)[:7], abs=1e-4)
        assert [it.metadata for it in found] == [model[it.key][1] for it in found]


@pytest.mark.full
def test_background_indexing_keeps_recall_under_filters(served, connect, volume, monkeypatch):
    numbers, count = np.random.default_rng(draw_seed()), 10_000
    centers = numbers.normal(size=(50, 24))
    topics = numbers.integers(50, size=count + 20)
    matrix, queries = np.split(centers[topics] + numbers.normal(size=(count + 20, 24)), [count])
    monkeypatch.setattr(maintenance, "_NEGLECTED_AFTER_S", 0)
    metadata = [{"n": row, "topic": topics[row]} for row in range(count)]
    with served.connect(timeouts=PATIENT) as brief:  # It ends before it has indexed anything.
        index = brief.vector_index(volume.name, "books", create=True, dimension=24)
        index.put(map(str, range(count)), matrix, metadata)
    reader = connect()
    wait_for("indexing", lambda: reader._store.read(lambda it: it.partitions) == 100, WAIT_S)
    filters = [({"n": {"$lt": n}}, np.arange(n)) for n in (count, 1000, 100, 10, 3)]
    for document, rows in [*filters, ({"topic": 7}, np.flatnonzero(topics[:count] == 7))]:
        recalls = []
        for query in queries:
            exact = rows[np.argsort(distances(matrix[rows], query, "cosine"))[:10]]
            found = keys_of(reader.query(query, filter=document))
            recalls.append(np.isin(exact, list(map(int, found))).mean())
        assert np.mean(recalls) >= 0.95, document


@pytest.mark.full
def test_concurrent_writers_lose_nothing_and_leave_no_duplicates(connect, monkeypatch):
    monkeypatch.setattr(maintenance, "_UNINDEXED_ROWS_MAX", 8)
    clients, steps = [connect(dimension=2) for _ in range(3)], rounds(4, 60)

    def write(number):
        for step in range(steps):
            clients[number].put([f"shared-{step}", f"own-{number}-{step}"], [[1, number]] * 2)
            if step % 3 == number:
                with contextlib.suppress(holdfast.Busy):
                    clients[number].optimize()

    with ThreadPoolExecutor() as threads:
        list(threads.map(write, range(3)))
    owners = ("shared", "own-0", "own-1", "own-2")
    expected = sorted(f"{owner}-{step}" for owner in owners for step in range(steps))
    assert keys_of(connect().list()) == expected
    assert sorted(keys_of(clients[0].query([1, 1], 1000))) == expected


@pytest.mark.full
def test_a_killed_writer_with_aws_settings_leaves_whole_puts(served, connect, volume):
    index = connect(dimension=2)
    program = """if True:
        import itertools, sys, holdfast
        cluster = holdfast.connect(sys.argv[1], tenant=sys.argv[2], key="env:KEY",
                                   timeouts=holdfast.Timeouts(30, 30, metadata_s=30))
        index = cluster.vector_index(sys.argv[3], "books")
        for step in itertools.count(1):
            index.put(["last", f"key-{step}"], [[1, step]] * 2)
            print(step, flush=True)
    """
    with HTTPServer(("127.0.0.1", 0), BaseHTTPRequestHandler) as decoy:
        names = ["ENDPOINT", "ENDPOINT_URL", "ENDPOINT_URL_S3", "METADATA_ENDPOINT", "PROXY_URL"]
        names = [*(f"AWS_{name}" for name in names), "HTTP_PROXY", "ALL_PROXY"]
        environment = dict.fromkeys(names, f"http://127.0.0.1:{decoy.server_port}")
        environment |= {"KEY": served.key, "AWS_EC2_METADATA_DISABLED": "true"}
        command = [sys.executable, "-c", program, served.address, served.tenant, volume.name]
        with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment) as writer:
            try:
                acknowledged = [int(writer.stdout.readline()) for _ in range(5)]
            finally:
                writer.kill()
        decoy.socket.setblocking(False)
        with pytest.raises(BlockingIOError):
            decoy.socket.accept()
    index.put(["after"], [[1, 0]])
    last = int(index.get(["last"])[0].data[1])
    assert last >= acknowledged[-1]
    assert keys_of(index.list()) == sorted(
        ["after", "last", *(f"key-{n + 1}" for n in range(last))]
    )


def test_snapshots_clones_rollbacks_and_new_indexes_of_the_same_name(connect, volume, library):
    index, other = connect(dimension=2), connect()
    index.put(["old"], [[1, 0]])
    volume.snapshot("monday")
    index.put(["lost"], [[1, 1]])
    assert keys_of(index.query([1, 0])) == ["old", "lost"]
    snapshot = connect(f"{volume.name}@monday")
    assert keys_of(snapshot.query([1, 0])) == ["old"]
    with pytest.raises(holdfast.FailedPrecondition, match="snapshot"):
        snapshot.put(["no"], [[1, 0]])
    clone = connect(volume.clone(f"{volume.name}-clone").name)
    clone.delete(["old"])
    assert keys_of(clone.list()) == ["lost"]

    volume.rollback("monday")
    other.put(["new"], [[0, 1]])  # It gets the number of the version that `index` knows.
    assert keys_of(index.query([1, 0])) == ["old", "new"]
    library.delete_vector_index(volume.name, "books")
    with pytest.raises(holdfast.NotFound, match="no vector index"):
        other.put(["orphan"], [[1, 0]])
    connect(dimension=3).put(["wide"], [[1, 2, 3]])
    assert keys_of(index.query([1, 2, 3])) == ["wide"]
    with pytest.raises(holdfast.FailedPrecondition, match="dimension 3"):
        connect(dimension=2)


@pytest.mark.parametrize("step", [full_only("commit"), "_publish"])
def test_a_rollback_during_a_put_leaves_no_broken_version(connect, volume, monkeypatch, step):
    index, original, rollbacks = connect(dimension=2), getattr(mount.Channel, step), ["before"]
    index.put(["old"], [[1, 0]])
    volume.snapshot("before")

    def interrupted(*arguments):
        if rollbacks:
            volume.rollback(rollbacks.pop())
        return original(*arguments)

    monkeypatch.setattr(mount.Channel, step, interrupted)
    index.put(["new"], [[0, 1]])
    assert keys_of(connect().query([1, 0])) == ["old", "new"]


def test_a_commit_whose_response_is_lost_keeps_its_files(connect, monkeypatch):
    index, publish = connect(dimension=2), mount.Channel._publish
    index.put(["old"], [[1, 0]])

    def unanswered(*arguments):
        publish(*arguments)
        raise holdfast.OutcomeUnknown("no response")

    with monkeypatch.context() as patched, contextlib.suppress(holdfast.OutcomeUnknown):
        patched.setattr(mount.Channel, "_publish", unanswered)
        index.put(["new"], [[0, 1]])
    assert keys_of(connect().query([1, 0])) == keys_of(index.query([1, 0])) == ["old", "new"]


def test_old_versions_go_and_lance_reads_what_stays(connect, volume, monkeypatch, tmp_path):
    index = connect(dimension=2)
    monkeypatch.setattr(maintenance, "RETENTION_S", 0.5)
    for step in range(4):
        index.put(["same", f"key-{step}"], [[1, step]] * 2)
    left = ("_versions/", "data/", "_staged/")
    wait_for("the cleanup", lambda: [len(files(volume, it)) for it in left] == [1, 1, 0], WAIT_S)
    assert download(volume, tmp_path).count_rows() == connect().count() == 5


def test_a_cleanup_spares_what_a_rollback_brings_back(connect, volume, monkeypatch):
    index, delete, rollbacks = connect(dimension=2), mount.Channel.delete, ["before"]
    index.put(["old"], [[1, 0]])
    volume.snapshot("before")
    index.put(["old", "new"], [[0, 1]] * 2)

    def interrupted(channel, paths):
        if rollbacks and channel.trash:
            volume.rollback(rollbacks.pop())
        delete(channel, paths)

    monkeypatch.setattr(mount.Channel, "delete", interrupted)
    monkeypatch.setattr(maintenance, "RETENTION_S", 0.0)
    with contextlib.suppress(holdfast.HoldfastError):
        index._store.clean()
    assert not rollbacks
    assert [(it.key, it.distance) for it in connect().query([1, 0])] == [("old", 0)]


@pytest.mark.full
def test_an_index_can_be_emptied_and_filled_again(connect):
    index, keys = connect(dimension=3), list(map(str, range(1100)))
    for seed in range(2):
        matrix = np.random.default_rng(seed).normal(size=(1100, 3))
        index.put(keys, matrix)
        index.optimize()
        assert keys_of(index.query(matrix[7], 1)) == ["7"]
        index.delete(keys)
        index.optimize()
        assert index.query(matrix[7]) == []
        index.put(["0"], [[1, 2, 3]])
        index.optimize()
        assert keys_of(index.query(matrix[7])) == ["0"]


def test_an_edited_dataset_cannot_point_elsewhere(connect, volume, tmp_path):
    index = connect(dimension=2)
    index.put(["own"], [[1, 0]])
    local = download(volume, tmp_path / "copy")
    rows = local.to_table().set_column(0, "key", [["local"]])
    local.add_bases([lance.DatasetBasePath(str(tmp_path / "outside"), name="outside")])
    edited = lance.write_dataset(rows, local, mode="append", target_bases=["outside"])
    assert edited.to_table()["key"].to_pylist() == ["own", "local"]
    path = DIRECTORY + manifest_path(edited.version)
    for content in ((tmp_path / "copy" / path).read_bytes(), b"garbage" * 9):
        volume.put(path, content)
        for call in (lambda: index.query([1, 0]), lambda: index.delete(["own"]), index.optimize):
            with pytest.raises(holdfast.Corrupt, match="changed by another program"):
                call()
    volume.delete(path)
    assert keys_of(index.query([1, 0])) == ["own"]


def test_a_copied_manifest_gets_nothing_from_the_caches(connect, volume, library, monkeypatch):
    monkeypatch.setattr(maintenance, "_UNINDEXED_ROWS_MAX", 1)
    index = connect(dimension=2)
    index.put(["secret"], [[1, 0]])
    index.optimize()
    assert keys_of(index.query([1, 0])) == ["secret"]
    copy = library.volume(f"{volume.name}-copy", create=True)
    for path in [DIRECTORY + "index.json", *files(volume, "_versions/")]:
        copy.put(path, volume.get(path))
    with pytest.raises(holdfast.Corrupt):
        connect(copy.name).query([1, 0])


@pytest.mark.full
def test_an_index_works_after_the_main_thread_has_ended(served, volume):
    program = f"""
import threading, holdfast
cluster = holdfast.connect({served.address!r}, tenant={served.tenant!r}, key={served.key!r},
                           timeouts=holdfast.Timeouts(metadata_s={WAIT_S}))
index = cluster.vector_index({volume.name!r}, "books", create=True, dimension=2)
index.put(["early"], [[0, 1]])
def late():
    threading.main_thread().join()
    index.put(["late"], [[1, 0]])
    print(index.query([1, 0], 1)[0].key)
threading.Thread(target=late).start()
"""
    printed = subprocess.check_output([sys.executable, "-"], input=program, text=True, timeout=300)
    assert printed == "late\n"
