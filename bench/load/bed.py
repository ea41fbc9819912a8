"""A cluster on one half of the cores, and locust processes on the other half."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import numpy as np

import holdfast
from bench.bed import load_set
from bench.load.job import (
    BLOCKS,
    BULK_BYTES,
    JOB_FORM,
    JOB_VARIABLE,
    SMALL_BYTES,
    VOLUME,
    Job,
    Samples,
    Tenant,
)
from holdfast.local_cluster.waiting import wait_for

_ROOT = Path(__file__).resolve().parents[2]
_START_S_MAX = 90.0
_END_S_MAX = 60.0
_PATIENT = holdfast.Timeouts(put_s=30, metadata_s=30)


@dataclass(frozen=True)
class Bed:
    """A running cluster. `reports` is the start of the paths of locust's HTML reports."""

    local: holdfast.LocalCluster
    reports: Path
    spinners_per_core: int

    def tenant(self, name: str, **qos: int) -> Tenant:
        """Creates a tenant with its blocks, and then gives it these QoS settings."""
        local = self.local
        admin = local.admin
        key, access_key = admin.create_tenant(name).api_key, ("", "")
        with holdfast.connect(local.address, tenant=name, key=key, timeouts=_PATIENT) as client:
            for space_name, block_bytes in (("small", SMALL_BYTES), ("bulk", BULK_BYTES)):
                space = client.space(space_name, block_bytes=block_bytes, create=True)
                load_set(space, block_bytes, BLOCKS * block_bytes, seed=1)
            if local.layout.serve:
                client.volume(VOLUME, create=True)
                created = client.keys.create(actions=["read", "list", "write", "delete"])
                access_key = (created.id, created.secret)
        if qos:
            admin.set_tenant_qos(name, **qos)
        gateways = {gateway: local.gateway_address(gateway) for gateway in local.layout.serve}
        return Tenant(name, local.address, key, gateways, access_key)

    def run(self, *jobs: Job) -> list[Samples]:
        """Runs each job in a locust process of its own. All start their steps at the same time."""
        with tempfile.TemporaryDirectory() as temporary, ExitStack() as stack:
            folders = [Path(temporary, job.tenant.name) for job in jobs]
            pairs = zip(jobs, folders, strict=True)
            processes = [stack.enter_context(self._locust(*pair)) for pair in pairs]

            def are_ready() -> bool:
                if any(process.poll() is not None for process in processes):
                    raise RuntimeError(f"locust ended at its start: see {self.reports}-*.log")
                ready = len(list(Path(temporary).glob("*/ready-*")))
                return ready == sum(len(job.users) for job in jobs)

            wait_for("the load generators", are_ready, _START_S_MAX)
            for core in _halves()[0] * self.spinners_per_core:
                stack.enter_context(_spinner(core))
            signal = Path(temporary, "start.new")
            signal.write_text(str(time.monotonic() + 0.3), encoding="ascii")
            signal.rename(signal.with_suffix(""))
            for job, process in zip(jobs, processes, strict=True):
                if process.wait(sum(step.seconds for step in job.steps) + _END_S_MAX):
                    raise RuntimeError(f"locust failed: see {self.reports}-{job.tenant.name}.log")
            return [Samples(*np.load(folder / "samples.npy").T) for folder in folders]

    @contextmanager
    def _locust(self, job: Job, folder: Path) -> Iterator[subprocess.Popen[bytes]]:
        folder.mkdir()
        (folder / "job.json").write_bytes(JOB_FORM.dump_json(job))
        report, users = f"{self.reports}-{job.tenant.name}", str(len(job.users))
        command = (
            *(sys.executable, "-m", "locust", "--locustfile", f"{_ROOT}/bench/load/locustfile.py"),
            *("--headless", "--only-summary", "--users", users, "--spawn-rate", users),
            *("--html", f"{report}.html", "--exit-code-on-error", "0", *job.users),
        )
        environment = os.environ | {
            JOB_VARIABLE: str(folder),
            "PYTHONPATH": f"{_ROOT}:{_ROOT / 'build/locust'}",
            # The library and gRPC need real threads.
            "LOCUST_SKIP_MONKEY_PATCH": "1",
        }
        with Path(f"{report}.log").open("wb") as log, _on_cores(_halves()[1]):
            process = subprocess.Popen(
                command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        try:
            yield process
        finally:
            process.kill()
            process.wait()


@contextmanager
def bed(layout: holdfast.LocalLayout, reports: Path, spinners_per_core: int = 0) -> Iterator[Bed]:
    """Starts a cluster, and stops it on leaving. Spinning processes take part of its cores."""
    with ExitStack() as stack:
        with _on_cores(_halves()[0]):
            local = stack.enter_context(holdfast.LocalCluster(layout))
        yield Bed(local, reports, spinners_per_core)


@contextmanager
def _spinner(core: int) -> Iterator[None]:
    """Keeps a core busy, and ends by itself if this process dies."""
    loop = f"import os\nwhile os.getppid() == {os.getpid()}: pass"
    with _on_cores([core]):
        process = subprocess.Popen((sys.executable, "-S", "-c", loop), start_new_session=True)
    try:
        yield
    finally:
        process.kill()
        process.wait()


def _halves() -> tuple[list[int], list[int]]:
    cores = sorted(os.sched_getaffinity(0))
    return cores[: len(cores) // 2] or cores, cores[len(cores) // 2 :]


@contextmanager
def _on_cores(cores: list[int]) -> Iterator[None]:
    """The processes that are started meanwhile stay on these cores."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, cores)
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)
