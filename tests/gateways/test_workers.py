"""A gateway as several processes behind one port."""

import os
import signal
import socket
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from holdfast.local_cluster.layout import free_ports
from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.runtime.config import default_workers
from tests.support.client.command_runner import runner
from tests.support.gateways.processes import WAIT_S, gateway_processes

pytestmark = pytest.mark.process


def children(pid):
    return [int(it) for it in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def has_ended(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
    except (FileNotFoundError, ProcessLookupError):
        return True


def get(url):
    with urllib.request.urlopen(url, timeout=WAIT_S) as response:
        return response.read().decode()


def is_refused(address):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", int(address.rpartition(":")[2]))) != 0


def test_the_metrics_add_up_the_requests_of_all_workers(served, tmp_path):
    metrics = f"127.0.0.1:{free_ports(1)[0]}"
    options = ["--workers", "3", "--metrics-listen", metrics]
    with gateway_processes(served, tmp_path, s3=options) as gateways:
        assert len(children(gateways["s3"].pid)) == 3
        with ThreadPoolExecutor(4) as threads:
            assert set(threads.map(get, [f"{gateways['s3'].url}/-/healthy"] * 60)) == {"ok\n"}

        def counts():
            families = text_string_to_metric_families(get(f"http://{metrics}/metrics"))
            values = {it.name: it.value for family in families for it in family.samples}
            names = ("requests_total", "request_duration_seconds_count", "info")
            return [values[f"holdfast_gateway_{name}"] for name in names]

        wait_for("the requests to be counted", lambda: counts() == [60, 60, 1], WAIT_S)
        listed = [it.gateway.address for it in served.admin.status().gateways]
        assert listed.count(gateways["s3"].address) <= 1


@pytest.mark.variations
@pytest.mark.parametrize("name", ["s3", "grpc"])
@pytest.mark.parametrize(
    ("victim", "number"), [(0, signal.SIGTERM), (0, signal.SIGKILL), (2, signal.SIGKILL)]
)
def test_the_processes_end_together(served, tmp_path, name, victim, number):
    with gateway_processes(served, tmp_path, **{name: ["--workers", "3"]}) as gateways:
        gateway = gateways[name]
        pids = [gateway.pid, *children(gateway.pid)]
        if (victim, number) == (0, signal.SIGKILL):
            os.kill(pids[1], signal.SIGSTOP)
        os.kill(pids[victim], number)
        wait_for("the end of all workers", lambda: all(map(has_ended, pids)), WAIT_S)
        wait_for("the port to close", lambda: is_refused(gateway.address), WAIT_S)
    assert (f"a worker process of the {name} gateway" in gateway.log.read_text()) == bool(victim)


@pytest.mark.full
@pytest.mark.slow
@pytest.mark.parametrize(("name", "victim"), [("s3", 0), ("s3", 1), ("grpc", 1)])
def test_a_worker_that_hangs_is_replaced(served, tmp_path, name, victim):
    metrics = f"127.0.0.1:{free_ports(1)[0]}"
    options = ["--workers", "2", "--metrics-listen", metrics]
    with gateway_processes(served, tmp_path, **{name: options}) as gateways:
        gateway = gateways[name]
        before = children(gateway.pid)
        os.kill(before[victim], signal.SIGSTOP)
        wait_for("a new worker", lambda: len({*before, *children(gateway.pid)}) == 3, 120)
        assert has_ended(before[victim])
        assert not has_ended(before[1 - victim])
        if name == "s3":
            assert {get(f"{gateway.url}/-/healthy") for _ in range(20)} == {"ok\n"}
        wait_for("the metrics", lambda: not is_refused(metrics), WAIT_S)
        assert "holdfast_gateway_info" in get(f"http://{metrics}/metrics")
    assert gateway.log.read_text().count("replacing a worker that hangs") == 1


@pytest.mark.full
def test_a_second_gateway_cannot_join_the_port(served, tmp_path):
    with gateway_processes(served, tmp_path, grpc=["--workers", "2"]) as gateways:
        options = ["--address", served.address, "--listen", gateways["grpc"].address]
        command = [sys.executable, "-m", "holdfast", "gateway", "grpc", *options, "--workers", "2"]
        ended = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S)
        assert ended.returncode != 0
        assert "cannot listen" in ended.stderr


@pytest.mark.parametrize(("options", "workers"), [([], default_workers()), (["--max-calls=9"], 1)])
def test_a_limit_that_is_set_bounds_the_whole_gateway(served, tmp_path, options, workers):
    with gateway_processes(served, tmp_path, s3=options) as gateways:
        assert (len(children(gateways["s3"].pid)) or 1) == workers


def test_status_lists_the_jobs_of_each_gateway(served, tmp_path):
    run = runner(served, tmp_path / "context.toml")

    def are_listed():
        rows = run("status", "--jobs").stdout.splitlines()
        return all(
            any(served.gateway_address(name) in row and job in row for row in rows)
            for name in served.gateways
            for job in ("sweep", "announce", "report-refusals")
        )

    wait_for("the gateways' jobs", are_listed, WAIT_S)


@pytest.mark.full
def test_gateways_that_start_together_cannot_share_a_port(tmp_path):
    """The metadata node is silent, so the first gateway has its port long before it listens."""
    (tmp_path / "secret").write_text(os.urandom(32).hex())
    with socket.create_server(("127.0.0.1", 0)) as silent, ExitStack() as stack:
        silent.settimeout(WAIT_S)
        command = [sys.executable, "-m", "holdfast", "gateway", "s3", "--workers", "2"]
        command += ["--listen", f"127.0.0.1:{free_ports(1)[0]}", "--deadline", str(WAIT_S)]
        command += ["--address", f"127.0.0.1:{silent.getsockname()[1]}"]
        command += ["--secret", f"file:{tmp_path / 'secret'}"]
        first = stack.enter_context(subprocess.Popen(command))
        stack.callback(first.kill)
        stack.enter_context(silent.accept()[0])
        second = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S / 2)
        assert "cannot listen" in second.stderr
