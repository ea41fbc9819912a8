"""`holdfast bench gpu`, and what `holdfast doctor` says about a GPU."""

import json
import sys

import pytest

from holdfast._gpu.cuda_device import Mark
from holdfast_cli.checks import Level, check_gpu
from holdfast_cli.exit_codes import ExitCode
from tests.support.client.command_runner import runner


@pytest.fixture
def without_rdma(monkeypatch):
    monkeypatch.setattr("holdfast._rdma.verbs.rdma_devices", list)


@pytest.fixture
def run(wide_cluster, tmp_path):
    return runner(wide_cluster, tmp_path / "context.toml")


@pytest.mark.full
@pytest.mark.usefixtures("cupy", "without_rdma")
def test_the_benchmark_prints_each_cases_path_and_cleans_up(run, client):
    before = client.spaces(), client.volumes()
    done = run("bench", "gpu", "--size", "2MiB", "--transport", "tcp", "--json")
    rows = json.loads(done.stdout)
    assert [row["case"] for row in rows] == ["blocks", "pages of 32 layers", "file"]
    assert {row["path"] for row in rows} == {"staged"}
    assert all(row["put_bytes_per_s"] > 0 and row["get_bytes_per_s"] > 0 for row in rows)
    assert "no RDMA device" in " ".join(done.stderr.split())
    assert (client.spaces(), client.volumes()) == before


@pytest.mark.usefixtures("cupy")
def test_the_benchmark_fails_if_calls_do_not_wait_for_the_stream(run, monkeypatch):
    monkeypatch.setattr(Mark, "done", True)
    done = run("bench", "gpu", "--size", "1MiB", expect=ExitCode.FAILED)
    assert "wrong bytes" in done.output


@pytest.mark.usefixtures("cupy", "without_rdma")
def test_doctor_names_why_memory_is_staged_or_cannot_be_moved(tmp_path, monkeypatch):
    assert check_gpu(tmp_path) == []
    (tmp_path / "dev").mkdir()
    (tmp_path / "dev/nvidiactl").touch()
    staged, second = check_gpu(tmp_path)
    assert (staged.subject, second.subject) == ("GPU 0", "GPU 1")
    assert (staged.level, "staged" in staged.found) == (Level.NOTE, True)
    assert "no RDMA device" in staged.advice
    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, "cupy", None)
        missing, _ = check_gpu(tmp_path)
    assert "cupy-cuda13x" in missing.advice
