"""The thread that drives RDMA devices, with devices that are a few lines of the test."""

from __future__ import annotations

import errno
import logging
import os
import sys
from collections.abc import Callable, Iterator
from queue import SimpleQueue
from threading import Event as Flag
from types import SimpleNamespace
from typing import Any

import pytest

from holdfast._rdma import RdmaDriver, device, driver, port_chooser, verbs
from holdfast._rdma.queue_pair import ack_timeout_for

FLUSHED = 5
PATIENCE_S = 60.0
QUEUE_PAIR = 17


class Event:
    """A descriptor that is readable while there is something to take."""

    def __init__(self) -> None:
        self.descriptor, self.writer = os.pipe2(os.O_NONBLOCK)
        self._given: SimpleQueue[Any] = SimpleQueue()

    def give(self, what: Any) -> None:
        self._given.put(what)
        os.write(self.writer, b"!")

    def take_all(self) -> list[Any]:
        try:
            os.read(self.descriptor, 4096)
        except BlockingIOError:
            return []
        return [self._given.get() for _ in range(self._given.qsize())]


class Link(Event):
    """The native client's side: hands out commands and keeps what it is told."""

    def __init__(self, _native: object) -> None:
        super().__init__()
        self.over = False
        self.unclosed: set[int] = set()
        self.told: SimpleQueue[tuple[Any, ...]] = SimpleQueue()

    def event_fd(self) -> int:
        return self.descriptor

    def exchange(self, _wakes: object, _messages: object) -> list[tuple[Any, ...]]:
        return self.take_all()

    def closing(self) -> list[int]:
        return list(self.unclosed)

    def release_dropped(self) -> None:
        pass

    def __getattr__(self, name: str) -> Callable[..., None]:
        return lambda *arguments: self.told.put((name, *arguments))

    def next_word(self) -> tuple[Any, ...]:
        return self.told.get(timeout=PATIENCE_S)

    def open_pair(self) -> int:
        """Has queue pair 1 made; answers its device's number."""
        self.give(("open", 1, ("10.0.0.1", "10.0.0.2", False)))
        word, _pair, number, _own = self.next_word()
        assert word == "opened"
        return int(number)


class Card(Event):
    """A device."""

    def __init__(self, _verbs: object, name: str, number: int) -> None:
        super().__init__()
        self.name = name
        self.number = number
        self.pinned: SimpleQueue[object] = SimpleQueue()
        self.region_bytes_max = 1 << 30
        self.events = Event()
        self.event_descriptor, self.take_events = self.events.descriptor, self.events.take_all

    def register(self, _address: int, _nbytes: int, *, readonly: bool) -> object:
        outcome = self.pinned.get(timeout=PATIENCE_S)
        if isinstance(outcome, OSError):
            raise outcome
        return outcome

    def reserve(self, _completions: int) -> bool:
        return True

    def give_back(self, _completions: int) -> None:
        pass

    def take(self) -> list[Any]:
        return self.take_all()

    def close(self) -> None:
        pass


class Pair:
    """A queue pair with one receive."""

    def __init__(self, _verbs: object, device: Card, port: object) -> None:
        self.device = device
        self.port = port
        self.number = QUEUE_PAIR
        self.posted = 1
        self.done: SimpleQueue[str] = SimpleQueue()

    def open(self, _deadline_s: float) -> None:
        pass

    def received(self, _slot: int, nbytes: int) -> bytes:
        return bytes(nbytes)

    def await_next(self, _slot: int) -> None:
        pass

    def fail(self) -> None:
        self.done.put("fail")

    def reset(self) -> None:
        self.done.put("reset")

    def close(self) -> None:
        pass


@pytest.fixture
def drivers(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[], tuple[Link, RdmaDriver]]]:
    """Makes drivers, each with a link of its own; they end with the test."""
    made: list[tuple[Link, RdmaDriver]] = []

    def make() -> tuple[Link, RdmaDriver]:
        nothing: Any = None
        new = RdmaDriver(nothing, nothing, PATIENCE_S, port_chooser.PortChooser())
        link: Any = new._link
        made.append((link, new))
        return made[-1]

    monkeypatch.setattr(driver, "RdmaLink", Link)
    monkeypatch.setattr(driver, "Device", Card)
    monkeypatch.setattr(driver, "QueuePair", Pair)
    monkeypatch.setattr(port_chooser, "rdma_ports", lambda *_: [("card0", 1, 0, bytes(16))])
    yield make
    for link, each in made:
        link.over = True
        for pair in list(each._pairs):
            each._pairs[pair].posted = 0
            link.give(("close", pair))
        link.give(("nothing",))
        each.join(PATIENCE_S)


def test_devices_of_several_cluster_objects_have_numbers_of_their_own(
    drivers: Callable[[], tuple[Link, RdmaDriver]],
) -> None:
    """Regions, which may be used with all of them, know their keys by these numbers."""
    numbers = set()
    for _ in range(2):
        link, _driver = drivers()
        numbers.add(link.open_pair())
    assert len(numbers) == 2


def test_a_queue_pair_whose_receives_are_flushed_has_failed(
    drivers: Callable[[], tuple[Link, RdmaDriver]],
) -> None:
    link, each = drivers()
    link.open_pair()
    card: Any = each._devices["card0"]
    card.give(SimpleNamespace(qp_num=QUEUE_PAIR, wr_id=0, status=FLUSHED, byte_len=0))
    assert link.next_word()[:2] == ("failed", 1)
    link.give(("close", 1))
    assert link.next_word() == ("closed", 1)


def test_an_answer_that_meets_the_close_of_its_queue_pair_does_not_delay_it(
    drivers: Callable[[], tuple[Link, RdmaDriver]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(driver, "_DRAIN_S", 2 * PATIENCE_S)
    link, each = drivers()
    link.open_pair()
    pair: Any = each._pairs[1]
    link.give(("close", 1))
    assert pair.done.get(timeout=PATIENCE_S) == "fail"
    pair.device.give(SimpleNamespace(qp_num=QUEUE_PAIR, wr_id=0, status=0, byte_len=32))
    assert link.next_word() == ("closed", 1)


def test_a_queue_pair_is_closed_while_the_drivers_thread_stands_still(
    drivers: Callable[[], tuple[Link, RdmaDriver]], monkeypatch: pytest.MonkeyPatch
) -> None:
    link, each = drivers()
    link.open_pair()
    pair: Any = each._pairs[1]
    go_on = Flag()
    monkeypatch.setattr(logging.getLogger("holdfast"), "log", lambda *_: go_on.wait())
    link.give(("warn", "the node refuses"))
    link.give(("close", 1))
    link.unclosed.add(1)
    try:
        assert link.next_word() == ("closed", 1)
        assert pair.done.get_nowait() == "reset"
    finally:
        go_on.set()


def test_an_answer_on_a_queue_pair_that_was_reset_does_not_cost_its_device(drivers):
    def refuse(_slot):
        raise OSError(errno.EINVAL, "Failed to post recv")

    link, each = drivers()
    number = link.open_pair()
    pair = each._pairs[1]
    pair.await_next = refuse
    pair.device.give(SimpleNamespace(qp_num=QUEUE_PAIR, wr_id=0, status=0, byte_len=32))
    assert link.next_word()[:2] == ("failed", 1)
    link.give(("close", 1))
    assert link.next_word() == ("closed", 1)
    assert link.open_pair() == number


def test_a_device_that_was_reset_is_opened_anew(
    drivers: Callable[[], tuple[Link, RdmaDriver]],
) -> None:
    """Its descriptor hangs up, while its completion queue seems merely empty."""
    link, each = drivers()
    number = link.open_pair()
    card: Any = each._devices["card0"]
    os.close(card.writer)
    assert link.next_word() == ("failed", 1, "card0 has failed: the device was reset or removed")
    link.give(("close", 1))
    assert link.next_word() == ("closed", 1)
    link.give(("open", 2, ("10.0.0.1", "10.0.0.2", False)))
    assert link.next_word()[:3] == ("opened", 2, number + 1)


@pytest.mark.parametrize(("code", "is_limit"), [(errno.ENOMEM, True), (errno.EFAULT, False)])
def test_the_limit_on_locked_memory_is_blamed_only_when_it_is_the_cause(
    drivers: Callable[[], tuple[Link, RdmaDriver]], code: int, is_limit: bool
) -> None:
    link, each = drivers()
    number = link.open_pair()
    card: Any = each._devices["card0"]
    card.pinned.put(OSError(code, os.strerror(code)))
    link.give(("register", number, 4096, 4096, False, False))
    word, _, why = link.next_word()
    assert (word, "ulimit" in why) == ("not_registered", is_limit)


def test_a_region_beyond_the_limit_of_the_nic_is_named_as_that(drivers):
    link, each = drivers()
    number = link.open_pair()
    each._devices["card0"].pinned.put(OSError(errno.ENOMEM, os.strerror(errno.ENOMEM)))
    link.give(("register", number, 4096, 2 << 30, False, False))
    word, _, why = link.next_word()
    assert word == "not_registered" and "max_mr_size is 1073741824" in why and "ulimit" not in why


def test_a_port_that_fails_ends_its_own_queue_pairs_and_is_reported_once(drivers, caplog):
    link, each = drivers()
    link.open_pair()
    events = each._devices["card0"].events
    for event in ((1, None), (2, "port 2 is down"), (1, "port 1 is down"), (1, "port 1 is down")):
        events.give(event)
    assert link.next_word() == ("failed", 1, "port 1 is down")
    events.give((1, None))
    events.give((0, "it was reset"))
    assert link.next_word() == ("failed", 1, "card0 has failed: it was reset")
    said = ["port 2 is down", "port 1 is down", "RDMA port card0:1 is active again"]
    assert caplog.messages == said


def test_a_child_opens_devices_that_was_forked_while_its_parent_did() -> None:
    with device._opening:
        if (child := os.fork()) == 0:
            os._exit(device._opening.locked())
    assert os.waitpid(child, 0)[1] == 0


def test_commands_are_followed_while_memory_is_being_registered(
    drivers: Callable[[], tuple[Link, RdmaDriver]],
) -> None:
    link, each = drivers()
    number = link.open_pair()
    link.give(("register", number, 4096, 4096, False, False))
    link.give(("close", 2))
    assert link.next_word() == ("closed", 2)
    card: Any = each._devices["card0"]
    card.pinned.put("registration")
    assert link.next_word() == ("registered", number, "registration")


def test_a_domain_that_is_laid_out_differently_is_not_taken_for_one() -> None:
    class Domain:
        __slots__ = ("first",)
        first: object
        handle = 0

    domain, context = Domain(), SimpleNamespace(cmd_fd=3)
    assert verbs.domain_address(context, domain) is None  # a null pointer
    domain.first = "something else"
    assert verbs.domain_address(context, domain) is None


def test_falling_back_is_said_once(
    drivers: Callable[[], tuple[Link, RdmaDriver]], caplog: pytest.LogCaptureFixture
) -> None:
    link, _driver = drivers()
    with caplog.at_level("WARNING", "holdfast"):
        for why in ("the node refuses", "no message"):
            link.give(("warn", why))
        link.give(("close", 1))
        assert link.next_word() == ("closed", 1)
    assert [it.rpartition(": ")[2] for it in caplog.messages if "RDMA" in it] == [
        "the node refuses"
    ]


@pytest.mark.parametrize(
    ("deadline_s", "silence_s"), [(0.001, 0.47), (2, 0.94), (5, 1.88), (600, 7.52)]
)
def test_the_silence_that_ends_a_queue_pair_follows_the_deadline(
    deadline_s: float, silence_s: float
) -> None:
    assert round(7 * 4.096e-6 * 2 ** ack_timeout_for(deadline_s), 2) == silence_s


def test_a_channels_descriptor_is_not_taken_for_that_of_another_library(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    channels: list[SimpleNamespace] = []
    others = {900}

    def open_one(_context: object) -> SimpleNamespace:
        channel = SimpleNamespace(number=os.eventfd(0), is_open=True)
        channel.close = lambda: setattr(channel, "is_open", False)
        if not channels:
            others.add(901)  # Somebody else opens a device at the same time.
        channels.append(channel)
        return channel

    def descriptors() -> set[int]:
        return others | {channel.number for channel in channels if channel.is_open}

    monkeypatch.setattr(verbs, "_event_descriptors", descriptors)
    library: Any = SimpleNamespace(cq=SimpleNamespace(CompChannel=open_one))
    channel, descriptor = verbs.open_channel(library, None)
    assert [each.is_open for each in channels] == [False, True]
    assert (channel, descriptor) == (channels[1], channels[1].number)
    assert not os.get_blocking(descriptor)


def test_a_device_without_pyverbs_is_warned_of(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(verbs, "rdma_devices", lambda: ["card0"])
    monkeypatch.setitem(sys.modules, "pyverbs.addr", None)
    with caplog.at_level("WARNING", "holdfast"):
        assert verbs.find_verbs(required=False) is None
    assert "python3-pyverbs" in caplog.text
