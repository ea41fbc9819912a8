"""Scenarios in guests: one alone, or one with a cluster and one with its clients."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from ops.soft_roce.build_once import remove
from ops.soft_roce.exchange import Exchange
from ops.soft_roce.guest import Guest, Images, cable
from ops.soft_roce.scenarios import Result, Scenario

RUN_LIMIT_S = 2_400.0
"""From boot to end; two idle cores at 2 GHz take half of it."""
KEPT_LIMIT_S = 86_400.0
LOOK_S = 0.2

Tell = Callable[[Result], None]


def run_in_guests(
    images: Images, scenarios: Sequence[Scenario], folder: Path, tell: Tell, keep: bool
) -> list[Result]:
    """Boots as many guests as `scenarios` take, all the same number; returns how each one ended.

    folder: made anew, keeps what the guests printed. tell: is called with each result as it comes.
    """
    remove(folder)
    folder.mkdir(parents=True)
    exchange = Exchange(folder)
    exchange.order([scenario.name for scenario in scenarios])
    limit_s = KEPT_LIMIT_S if keep else RUN_LIMIT_S
    boot = _alone if scenarios[0].guests == 1 else _pair
    results: list[Result] = []
    with boot(images, folder, limit_s, keep) as guests:
        ending = _follow(guests, exchange, limit_s, lambda result: _keep(result, results, tell))
        exchange.finish()
        for helper in guests[1:]:
            helper.wait(60.0)
    missing = scenarios[len(results) :]
    for scenario in missing:
        _keep(Result(scenario.name, passed=False, seconds=0.0, failure=ending), results, tell)
        ending = f"did not run, because the guest ended with {missing[0].name}"
    return results


def _keep(result: Result, results: list[Result], tell: Tell) -> None:
    results.append(result)
    tell(result)


@contextlib.contextmanager
def _alone(images: Images, folder: Path, limit_s: float, keep: bool) -> Iterator[list[Guest]]:
    guest = Guest(images, "alone", folder, limit_s)
    try:
        guest.start(keep=keep)
        yield [guest]
    finally:
        guest.kill()


@contextlib.contextmanager
def _pair(images: Images, folder: Path, limit_s: float, keep: bool) -> Iterator[list[Guest]]:
    """The one that runs scenarios first, then the one that serves it."""
    client = Guest(images, "client", folder, limit_s)
    cluster = Guest(images, "cluster", folder, limit_s)
    try:
        with cable() as first, cable() as second:
            cluster.start([first[0], second[0]])
            client.start([first[1], second[1]], keep)
        yield [client, cluster]
    finally:
        client.kill()
        cluster.kill()


def _follow(guests: list[Guest], exchange: Exchange, limit_s: float, take: Tell) -> str:
    """Takes results until the first guest has ended; returns why those that are missing are."""
    end = time.monotonic() + limit_s
    ending = ""
    while guests[0].running and not ending:
        guests[0].wait(LOOK_S)
        for result in exchange.new_results():
            take(result)
        if time.monotonic() > end:
            ending = f"the guest ran longer than {limit_s:g} s; its last words"
        stopped = [guest for guest in guests[1:] if not guest.running]
        if stopped:
            return f"the cluster's guest ended early; its last words:\n{stopped[0].last_words()}"
    for result in exchange.new_results():
        take(result)
    return f"{ending or 'the guest ended before; its last words'}:\n{guests[0].last_words()}"
