"""The pool of tenants' processes: who gets which worker, and when one is killed."""

import os
import threading
from contextlib import ExitStack
from pathlib import Path

import pytest

from holdfast.errors import Closed, DeadlineExceeded, Internal, QuotaExceeded
from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.runtime.process_pool import PoolLimits, ProcessPool

PATIENCE_S = 120
MIB = 1 << 20


def obey(connection):
    """Keeps the MiB that it is told to, and then responds with its id, hangs or exits."""
    kept = []
    while True:
        mib, then = connection.recv()
        kept.append(b"x" * (mib * MIB))
        if then == "hang":
            threading.Event().wait(PATIENCE_S)
        if then == "exit":
            os._exit(3)
        connection.send(os.getpid())


@pytest.fixture
def pool_of():
    with ExitStack() as stack:

        def make(**limits):
            pool = ProcessPool(obey, [__name__], PoolLimits(100 * MIB, 2, **limits))
            stack.callback(pool.stop)
            return pool

        yield make


def call(pool, tenant, mib=0, then="respond", **lease):
    with pool.lease(tenant, **lease) as worker:
        worker.connection.send((mib, then))
        try:
            return worker.connection.recv()
        except (EOFError, OSError):
            raise worker.kill(Internal("crashed")) from None


def test_a_worker_is_reused_only_by_its_tenant_and_one_call_at_a_time(pool_of):
    pool = pool_of()
    first = call(pool, "a")
    assert call(pool, "a") == first
    assert call(pool, "b") != first
    with pool.lease("a"):
        assert call(pool, "a") != first


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ({"mib": 150, "then": "hang"}, QuotaExceeded),
        ({"then": "hang", "check": lambda: DeadlineExceeded("late")}, DeadlineExceeded),
        ({"then": "exit"}, Internal),
    ],
)
def test_a_worker_that_ends_gives_its_reason_and_is_replaced(pool_of, arguments, error):
    pool = pool_of()
    first = call(pool, "a")
    with pytest.raises(error):
        call(pool, "a", **arguments)
    assert call(pool, "a") != first


def test_a_large_or_interrupted_worker_is_not_reused(pool_of):
    pool = pool_of(reuse_bytes=40 * MIB)
    assert call(pool, "a", 60) != (second := call(pool, "a"))
    with pytest.raises(KeyError), pool.lease("a"):
        raise KeyError
    assert call(pool, "a") != second


@pytest.mark.parametrize(("limits", "others"), [({"idle_s": 0.1}, ""), ({}, "bc")])
def test_idle_workers_are_bounded_in_time_and_number(pool_of, limits, others):
    pool = pool_of(**limits)
    oldest = call(pool, "a")
    for tenant in others:
        call(pool, tenant)
    wait_for("the worker's end", lambda: not Path(f"/proc/{oldest}").exists(), PATIENCE_S)


def test_stopping_kills_busy_workers_and_refuses_calls(pool_of):
    pool = pool_of()
    with pool.lease("a") as worker:
        pool.stop()
        assert worker.has_exited(0)
    with pytest.raises(Closed):
        call(pool, "a")
