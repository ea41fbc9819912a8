"""A caller in a process of its own: scenarios kill it, stop it, or begin it anew.

    python -m tests.rdma.other_caller store|load|repeat SPACE

takes how the cluster is reached from its standard input. `store` and `load` are an engine before
and after its restart. `repeat` reads until its input ends, and prints a line each time.
"""

from __future__ import annotations

import contextlib
import json
import logging
import select
import signal
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import asdict

import numpy as np

import holdfast
from ops.soft_roce.cluster import ClusterAccess, RigCluster
from tests.rdma.blocks_over_rdma import contents, keys, over_rdma

LAYERS, PAGES, RUN_BYTES = 4, 8, 64 << 10
BLOCK_BYTES = LAYERS * RUN_BYTES
ROUNDS = 3
LIMIT_S = 120.0


def main() -> None:
    """Does what the command line says; an AssertionError ends it when a byte is wrong."""
    what, name = sys.argv[1:]
    access = ClusterAccess(**json.loads(sys.stdin.readline()))
    with over_rdma(access) as connected:
        space = connected.space(name, block_bytes=BLOCK_BYTES, create=True)
        assert not logging.root.handlers, "pyverbs has set up the application's logging"
        stored = contents(11, LAYERS * PAGES, RUN_BYTES)
        memory = stored.copy() if what == "store" else np.zeros_like(stored)
        with space.register(memory) as region:
            plane = holdfast.Plane(
                region, base=0, block_stride=RUN_BYTES, run_bytes=RUN_BYTES, runs=LAYERS,
                run_stride=PAGES * RUN_BYTES,
            )  # fmt: skip
            pages = holdfast.Segments.paged([plane], range(PAGES))
            if what == "store":
                assert space.put(keys(name, PAGES), pages).stored == PAGES
                return
            while True:
                memory[:] = 0
                assert space.get(keys(name, PAGES), pages).all_hit
                assert np.array_equal(stored, memory)
                if what == "load" or select.select([sys.stdin], [], [], 0)[0]:
                    return
                print("read", flush=True)


@contextlib.contextmanager
def other_caller(cluster: RigCluster, what: str, name: str) -> Iterator[subprocess.Popen[str]]:
    """One that runs; it has been told how the cluster is reached."""
    command = (sys.executable, "-m", "tests.rdma.other_caller", what, name)
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as process:
        assert process.stdin is not None
        process.stdin.write(json.dumps(asdict(cluster.access)) + "\n")
        process.stdin.flush()
        try:
            yield process
        finally:
            process.kill()


def await_reads(process: subprocess.Popen[str], count: int) -> None:
    """Returns when it has read everything so many times more."""
    assert process.stdout is not None
    for _ in range(count):
        assert process.stdout.readline() == "read\n", "the other caller has ended"


def run_once(cluster: RigCluster, what: str, name: str) -> None:
    with other_caller(cluster, what, name) as process:
        process.communicate(timeout=LIMIT_S)
        assert process.returncode == 0, f"{what} ended with status {process.returncode}"


def scenario_rdma_engine_restarts(cluster: RigCluster) -> None:
    """A fresh process finds the bytes of one that has ended, in a paged layout."""
    run_once(cluster, "store", "rdma-engine")
    run_once(cluster, "load", "rdma-engine")


def scenario_rdma_caller_stopped_and_killed(cluster: RigCluster) -> None:
    """Whatever becomes of one caller in the middle of its transfers, another notices nothing."""
    name = "rdma-other"
    run_once(cluster, "store", name)
    with over_rdma(cluster) as connected:
        space = connected.space(name, block_bytes=BLOCK_BYTES, create=True)
        with (
            space.register(contents(12, PAGES, BLOCK_BYTES)) as region,
            other_caller(cluster, "repeat", name) as process,
        ):

            def read() -> None:
                for _ in range(ROUNDS):
                    assert space.get(keys(name, PAGES), region.blocks()).all_hit

            await_reads(process, 1)
            process.send_signal(signal.SIGSTOP)
            read()
            process.send_signal(signal.SIGCONT)
            await_reads(process, ROUNDS)
            process.kill()
            read()
        assert connected.stats()["rdma_failures"] == 0


if __name__ == "__main__":
    main()
