"""The gate that keeps threads out of an import while the process forks."""

from __future__ import annotations

import threading

from holdfast_kvstore.runtime.fork_gate import ForkGate

PATIENCE_S = 120.0
FORK_S_MAX = 1.0


def test_a_fork_waits_for_calls_and_new_calls_wait_for_the_fork() -> None:
    gate, inside, leave = ForkGate(PATIENCE_S), threading.Event(), threading.Event()
    forking, entered = threading.Event(), threading.Event()

    def call() -> None:
        with gate.inside():
            inside.set()
            leave.wait(PATIENCE_S)

    def call_later() -> None:
        forking.wait(PATIENCE_S)
        with gate.inside():
            entered.set()

    callers = [threading.Thread(target=call), threading.Thread(target=call_later)]
    for caller in callers:
        caller.start()
    assert inside.wait(PATIENCE_S)
    threading.Timer(0.1, leave.set).start()
    gate.before_fork()
    assert leave.is_set()
    forking.set()
    assert not entered.is_set()
    gate.after_fork_in_parent()
    assert entered.wait(PATIENCE_S)
    for caller in callers:
        caller.join(PATIENCE_S)


def test_a_call_outwaits_a_fork_that_waits_for_as_long_as_it_may() -> None:
    gate, entered = ForkGate(FORK_S_MAX), threading.Event()

    def call() -> None:
        with gate.inside():
            entered.set()

    gate.before_fork()
    caller = threading.Thread(target=call)
    caller.start()
    assert not entered.wait(FORK_S_MAX + 0.5)
    gate.after_fork_in_parent()
    assert entered.wait(PATIENCE_S)
    caller.join(PATIENCE_S)
