"""Real data nodes that stay up and stop working."""

import os
from contextlib import suppress

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.exit_codes import ExitCode
from holdfast_proto import meta_pb2 as pb
from tests.support.client.command_runner import runner
from tests.support.faults.own_disk import why_no_own_disk
from tests.support.faults.sick_cluster import sick_cluster
from tests.support.patience import PATIENT
from tests.support.privileges import lacking

pytestmark = [pytest.mark.process, pytest.mark.full]
WAIT_S = 180
FILES = 12


@pytest.fixture
def scene():
    if reason := why_no_own_disk():
        lacking(reason)
    with sick_cluster(data_nodes=4) as found:
        yield found


def found_by(scene):
    return "; ".join(it.found for it in scene.local.admin.status().problems)


def put_files(volume, files):
    """Puts enough chunks to reach every node."""
    new = {os.urandom(4).hex(): os.urandom(20_000) for _ in range(FILES)}
    volume.batch.put(new)
    files |= new


@pytest.mark.parametrize(
    ("fault", "words"),
    [
        ("hung_disk", "its disk has been unresponsive"),
        pytest.param("slow_disk", "its disk is slow", marks=pytest.mark.heavy),
        pytest.param("long_pauses", "its process stutters", marks=pytest.mark.heavy),
        pytest.param("stutter", "its process stutters", marks=pytest.mark.heavy),
    ],
)
def test_writes_go_around_a_sick_node_which_misses_no_change(scene, tmp_path, fault, words):
    run, files = runner(scene.local, tmp_path / "context.toml"), {}
    with (
        scene.local.connect(timeouts=PATIENT) as cluster,
        scene.local.connect(timeouts=holdfast.Timeouts(file_s=2)) as hasty,
    ):
        volume = cluster.volume("data", create=True, redundancy="mirror:2")
        cache = cluster.space("cache", block_bytes=4096, redundancy="mirror:2", create=True)
        keys, region = [b"%d" % number for number in range(64)], cache.allocate(64 * 4096)
        wait_for("the blocks", lambda: cache.put(keys, region.blocks()).all_kept, WAIT_S)

        def is_excluded():
            with suppress(holdfast.Busy, holdfast.Unavailable, holdfast.DeadlineExceeded):
                put_files(hasty.volume("data"), {})
            return scene.state() == pb.NODE_STATE_DOWN and words in found_by(scene)

        with scene.faults[fault]():
            wait_for("the exclusion", is_excluded, WAIT_S)
            put_files(volume, files)
            cache.delete(keys)
            for command in ("status", "doctor"):
                text = " ".join(run(command, expect=ExitCode.UNHEALTHY).stdout.split())
                assert f"data node {scene.node_id} on host" in text
                assert words in text
        wait_for("its return", lambda: scene.state() == pb.NODE_STATE_UP, WAIT_S)
        assert not any(cache.exists(keys))
        catching_up = scene.node.config_path.with_name("state") / "catching-up"
        wait_for("the repair", lambda: not catching_up.exists(), WAIT_S)
        scene.local.data_nodes[1].kill()
        assert volume.batch.get(files) == list(files.values())


@pytest.mark.parametrize(
    ("fault", "words"),
    [("wrong_clock", "s ahead of the cluster's time"), ("full_file_system", "is full")],
)
def test_a_node_that_can_serve_is_reported_and_keeps_serving(scene, fault, words):
    with scene.faults[fault]():
        wait_for("the report", lambda: words in found_by(scene), WAIT_S)
        assert f"data node {scene.node_id} " in found_by(scene)
        with scene.local.connect(timeouts=PATIENT) as cluster:
            volume, files = cluster.volume("data", create=True, redundancy="single", force=True), {}
            for _ in range(3):
                put_files(volume, files)
            assert volume.batch.get(files) == list(files.values())
    wait_for("the end of the report", lambda: words not in found_by(scene), WAIT_S)
