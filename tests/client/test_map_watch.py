"""The background thread of a cluster object: renewals go on, whatever happens to one of them."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from threading import Event
from types import SimpleNamespace
from typing import Any

import pytest

import holdfast
from holdfast._map_watch import MapWatch
from holdfast._meta.space_binding import SpaceBinding
from holdfast.local_cluster.waiting import wait_for
from holdfast_proto import meta_pb2 as pb

LONG_S = 1000.0
"""Life of a ticket that needs no renewal while a test runs."""


class Silence:
    """A streaming call without answers, until it is cancelled."""

    address, cancelled = "host:1", False

    def __init__(self) -> None:
        self._ended = Event()

    def __iter__(self) -> Silence:
        return self

    def __next__(self) -> pb.MapReply:
        self._ended.wait(30)
        raise StopIteration

    def cancel(self) -> None:
        self.cancelled = True
        self._ended.set()

    close = cancel


class Rig:
    """What a map watch needs of a session; records what was renewed."""

    def __init__(self) -> None:
        self.metadata = SimpleNamespace(
            stream=lambda *_: Silence(),
            members=SimpleNamespace(failed=lambda _: None),
            close=lambda: None,
        )
        self.native = SimpleNamespace(epoch=1, close=lambda _: None)
        self.last_map = pb.MapReply()
        self.completions = SimpleNamespace(close=lambda: None)
        self.prompts = SimpleNamespace(close=lambda: None)
        self.limit_warning = SimpleNamespace(check=lambda: None)
        self.renewed: list[int] = []
        self.tenant_renewals = 0
        self.on_renewal: dict[int, Callable[[SpaceBinding], None]] = {}

    def renew_tenant(self) -> float:
        self.tenant_renewals += 1
        return LONG_S

    def renew_space(self, binding: SpaceBinding) -> float:
        self.renewed.append(binding.number)
        action = self.on_renewal.pop(binding.number, None)
        if action is not None:
            action(binding)
        return LONG_S


def binding_of(number: int) -> SpaceBinding:
    return SpaceBinding(pb.SpaceInfo(number=number, name=f"space-{number}"))


@pytest.fixture
def rig() -> Rig:
    return Rig()


@pytest.fixture
def watch(rig: Rig) -> Iterator[MapWatch]:
    session: Any = rig
    made = MapWatch(session, LONG_S)
    made.start()
    yield made
    made.stop()
    made.join(10)


def test_a_space_that_is_gone_and_reopened_during_its_renewal_disturbs_nothing(
    rig: Rig, watch: MapWatch, caplog: pytest.LogCaptureFixture
) -> None:
    def reopened(binding: SpaceBinding) -> None:
        watch.keep_ticket(binding, LONG_S)
        raise holdfast.NotFound("deleted just before it was opened again")

    rig.on_renewal[1] = reopened
    with caplog.at_level(logging.ERROR, "holdfast"):
        watch.keep_ticket(binding_of(1), LONG_S)
        watch.keep_ticket(binding_of(2), LONG_S)
        watch.renew_tickets()
        wait_for("the renewals", lambda: 2 in rig.renewed, 120)
    assert not caplog.records
    assert rig.renewed[:2] == [1, 2]
    # The renewal that came with the reopening stays.
    watch.renew_tickets()
    wait_for("a renewal of the reopened space", lambda: rig.renewed.count(1) == 2, 120)


def test_looking_for_a_map_does_not_keep_tickets_from_their_renewal(
    rig: Rig, watch: MapWatch
) -> None:
    watch.refresh_map()
    watch.refresh_tickets()
    wait_for("the tenant's renewal", lambda: rig.tenant_renewals == 1, 120)


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    made = SimpleNamespace(now_s=0.0)
    monkeypatch.setattr("holdfast._map_watch._now_s", lambda: made.now_s)
    return made


def test_a_watch_is_restarted_only_if_the_newer_map_stays_away(
    clock: SimpleNamespace, rig: Rig, request: pytest.FixtureRequest
) -> None:
    calls: list[Silence] = []

    def stream(*_: object) -> Silence:
        calls.append(Silence())
        return calls[-1]

    rig.metadata.stream = stream
    watch = request.getfixturevalue("watch")
    wait_for("the watch", lambda: calls, 120)
    for rig.native.epoch, clock.now_s in [(1, 0.0), (1, 0.9), (2, 5.0), (2, 5.9)]:
        watch.refresh_map()
    assert not calls[0]._ended.is_set()
    clock.now_s = 7.0
    watch.refresh_map()
    wait_for("the next watch", lambda: len(calls) == 2, 20)


def test_refusals_that_last_renew_tickets_ever_more_rarely(
    clock: SimpleNamespace, rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    session: Any = rig
    watch, renewed_s = MapWatch(session, LONG_S), []
    monkeypatch.setattr(watch, "renew_tickets", lambda: renewed_s.append(clock.now_s))
    for clock.now_s in [*range(600), 700, 701]:
        watch.refresh_tickets()
    assert renewed_s[:2] == [0, 1]
    assert 15 <= len(renewed_s) <= 28
    assert renewed_s[-2:] == [700, 701], "after a quiet minute, the pauses start over"


def test_a_deleted_space_is_not_renewed_again(rig: Rig, watch: MapWatch) -> None:
    def deleted(binding: SpaceBinding) -> None:
        raise holdfast.NotFound("deleted")

    rig.on_renewal[1] = deleted
    watch.keep_ticket(binding_of(1), LONG_S)
    watch.keep_ticket(binding_of(2), LONG_S)
    watch.renew_tickets()
    wait_for("the renewals", lambda: rig.renewed.count(2) == 1, 120)
    watch.renew_tickets()
    wait_for("the renewals once more", lambda: rig.renewed.count(2) == 2, 120)
    assert rig.renewed.count(1) == 1


def test_a_fault_of_what_is_closed_beneath_the_watch_is_no_fault(
    rig: Rig, caplog: pytest.LogCaptureFixture
) -> None:
    session: Any = rig
    watch = MapWatch(session, LONG_S)

    def closed_meanwhile(*_: object) -> Silence:
        watch.stop()
        raise ValueError("Cannot invoke RPC: Channel closed!")

    rig.metadata.stream = closed_meanwhile
    with caplog.at_level(logging.INFO, "holdfast"):
        watch.start()
        watch.join(10)
    assert not caplog.records
