"""The thread that drives RDMA devices for one cluster object."""

from __future__ import annotations

import contextlib
import errno
import itertools
import logging
import select
import time
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from threading import Condition, Event, Lock, Thread, current_thread
from typing import Any

from holdfast._memory import cuda_driver
from holdfast._memory.region import PIN_S
from holdfast._rdma.device import Device
from holdfast._rdma.port_chooser import PortChooser, PortName, Route
from holdfast._rdma.queue_pair import COMPLETIONS, SEND_ID, Endpoint, Port, QueuePair
from holdfast._rdma.searches import Searches
from holdfast._rdma.verbs import STATUS_FLUSHED, Verbs
from holdfast.errors import Busy, Unsupported
from holdfast_native import Client, NativeError, RdmaLink, Region

_LOOK_S = 0.5
_LOG = logging.getLogger("holdfast")
_POLL_S = 1.0
"""The longest time that the driver's thread sleeps without an event."""
_DRAIN_S = 1.0
"""How long to wait for a failed queue pair to flush its posted receives."""
_WHOLE_DEVICE = 0
"""The port number in an event that concerns the device itself."""
_LOCK_MORE = ": raise the locked memory limit (`ulimit -l`)"
_ADVICE: dict[int | None, str] = {
    errno.ENOMEM: _LOCK_MORE,
    errno.EPERM: _LOCK_MORE,
    errno.EFAULT: ": the kernel cannot pin this kind of memory, which includes most mapped files",
}
"""The advice for a failed memory registration, by errno."""
_NUMBERS = itertools.count(1)
"""Numbers the open devices of the whole process. Each cluster object opens its own devices, and a
region that several of them use looks up its RDMA keys by this number."""


class Watchdog:
    """Resets closing queue pairs if the driver's thread is stalled (docs/decisions/0024).

    This prevents a deadlock. A get that ends early waits for the driver's thread to close its queue
    pair, but that thread may be running an application's finalizer or log handler that waits for
    the same get. Finalizers cannot stall the watchdog's thread too, because the garbage collector
    runs on only one thread at a time.
    """

    def __init__(self, link: RdmaLink, pairs: Mapping[int, QueuePair]) -> None:
        """`pairs` are the driver's queue pairs, by the native client's id for each."""
        self._link = link
        self._pairs = pairs
        self._stop = Event()
        self._thread = Thread(target=self._run, name="holdfast-rdma-watchdog", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Tells the thread to exit, without waiting for it."""
        self._stop.set()

    def _run(self) -> None:
        before: set[int] = set()
        with contextlib.suppress(NativeError):  # The native client raises this in a forked child.
            while not self._stop.wait(_LOOK_S):
                closing = set(self._link.closing())
                for pair in closing & before:
                    self._reset(pair)
                before = closing
                # Unpinning memory is slow, and would delay responses on the driver's thread.
                self._link.release_dropped()

    def _reset(self, pair: int) -> None:
        if queue_pair := self._pairs.get(pair):
            # This fails if the device was removed. Then it cannot write to memory either.
            with contextlib.suppress(Exception):
                queue_pair.reset()
        self._link.closed(pair)


@dataclass(slots=True)
class CompletionBatch:
    """The completions that all devices reported in one iteration of the loop."""

    wakes: list[int] = field(default_factory=list)
    """For each device that woke the driver, the number of completions that it had."""
    messages: list[tuple[int, bytes]] = field(default_factory=list)
    failures: dict[int, str] = field(default_factory=dict)
    """The error of each failed queue pair. Failures are reported after the batch's messages."""


class RdmaDriver:
    """Runs the native client's commands on RDMA devices, until the client and all queue pairs are
    closed. If a queue pair fails, its connection keeps working without RDMA."""

    def __init__(self, native: Client, verbs: Verbs, deadline_s: float, ports: PortChooser) -> None:
        """`deadline_s` is the typical deadline of a call."""
        self._link = RdmaLink(native)
        self._verbs = verbs
        self._deadline_s = deadline_s
        self.choice = ports.choice
        self._turns = itertools.count()
        self._ports = ports
        self._routes: dict[int, Route] = {}
        self._unproven: set[int] = set()
        """Queue pairs that have received nothing yet."""
        self._kept_from: frozenset[tuple[str, int]] = frozenset()
        """The (device name, GPU number) pairs where the device must not access the GPU."""
        self._down: dict[PortName, str] = {}
        """The ports that have failed and not returned, each with its message."""
        self._searches = Searches()
        self._poller = select.epoll()
        self._poller.register(self._link.event_fd(), select.EPOLLIN)
        self._poller.register(self._searches.descriptor, select.EPOLLIN)
        self._registered = Condition()
        self._devices_lock = Lock()
        """Guards the two dictionaries below, because callers of `register` also open devices."""
        self._devices: dict[str, Device] = {}
        self._by_descriptor: dict[int, Device] = {}
        self._pairs: dict[int, QueuePair] = {}
        self._numbers: dict[tuple[int, int], int] = {}
        """Maps a device number and a queue pair number (QPN) to the native client's id."""
        self._draining: dict[int, float] = {}
        """The deadline by which each failed queue pair should have flushed its receives."""
        self._warned = False
        self._watchdog = Watchdog(self._link, self._pairs)
        self._thread = Thread(target=self._run, name="holdfast-rdma", daemon=True)
        self._thread.start()

    def register(self, region: Region, *, wait: bool) -> None:
        """Registers memory with the devices that reach data nodes. Until that succeeds, the
        memory's payload is sent over TCP."""
        with contextlib.suppress(NativeError):
            numbers = list(self._open_routed())

            def is_done() -> bool:
                numbers[:] = [it for it in numbers if self._link.register(it, region)]
                return not numbers

            with self._registered:
                self._registered.wait_for(is_done, PIN_S if wait else 0)

    def _open_routed(self) -> set[int]:
        numbers = set()
        for route in self._link.routes():
            with contextlib.suppress(Exception):  # The route has no port, or pyverbs failed.
                ports = self._ports.ports_for(Route(*route))
                numbers |= {self._device(port[0]).number for port in ports}
        return numbers

    def keep_from_gpu(self, index: int, devices: Collection[str]) -> None:
        """Stops `devices` from accessing a GPU's memory. Their queue pairs are failed if another
        port can serve the route, so that they reconnect through that port."""
        new = {(name, index) for name in devices} - self._kept_from
        if not new:
            return
        self._kept_from |= new
        self._ports.unfit |= frozenset(devices)
        for pair, queue_pair in list(self._pairs.items()):
            name, route = queue_pair.device.name, self._routes.get(pair)
            with contextlib.suppress(OSError, NativeError):
                if route and name in devices and self._ports.ports_for(route)[0][0] not in devices:
                    self._link.failed(
                        pair, f"{name} is replaced by a port that reaches GPU {index}"
                    )

    def join(self, deadline_s: float) -> None:
        """Waits for the driver's thread, which exits after the native client has closed."""
        if self._thread is not current_thread():  # A finalizer may call this on that thread.
            self._thread.join(deadline_s)

    def _run(self) -> None:
        try:
            while self._pairs or not self._link.over:
                self._turn()
        except NativeError:
            return  # The native client raises this in a forked child.
        self._watchdog.stop()
        with self._devices_lock:
            for device in self._devices.values():
                device.close()
            self._poller.close()
        self._searches.close()

    def _turn(self) -> None:
        """Waits for completions and commands, and handles them."""
        ready = self._poller.poll(_DRAIN_S / 8 if self._draining else _POLL_S)
        batch = CompletionBatch()
        for descriptor, events in ready:
            if descriptor == self._searches.descriptor:
                self._take_searches()
            elif device := self._by_descriptor.get(descriptor):
                self._take_or_lose(device, descriptor, events, batch)
        # Report and fetch everything in one native call. Each call releases the GIL, and getting it
        # back from a busy thread takes 5 ms.
        for command in self._link.exchange(batch.wakes, batch.messages):
            self._do(*command)
        for pair, why in batch.failures.items():
            self._link.failed(pair, why)
        self._end_drained(time.monotonic())

    def _take_or_lose(
        self, device: Device, descriptor: int, events: int, batch: CompletionBatch
    ) -> None:
        if events & (select.EPOLLERR | select.EPOLLHUP):
            self._lose(device, "the device was reset or removed", batch)
            return
        try:
            if descriptor == device.event_descriptor:
                self._take_events(device, batch)
            else:
                self._take(device, batch)
        except Exception as error:
            self._lose(device, str(error), batch)

    def _take_events(self, device: Device, batch: CompletionBatch) -> None:
        """Fails the queue pairs of a port that has gone down, which would otherwise time out.
        Raises OSError if the whole device has failed."""
        self._searches.forget(device.name)
        for number, why in device.take_events():
            port = device.name, number
            if number == _WHOLE_DEVICE:
                raise OSError(why)
            if why is None and port in self._down:
                del self._down[port]
                _LOG.warning("RDMA port %s:%d is active again", *port)
            elif why is not None and port not in self._down:
                self._down[port] = why
                _LOG.warning("%s", why)
                batch.failures |= {
                    pair: why for pair, it in self._pairs.items() if it.port[:2] == port
                }

    def _lose(self, device: Device, why: str, batch: CompletionBatch) -> None:
        """Abandons a device whose completions cannot be read, and fails all its queue pairs. The
        next queue pair reopens the device."""
        with self._devices_lock:
            del self._devices[device.name]
            for descriptor in (device.descriptor, device.event_descriptor):
                self._poller.unregister(descriptor)
                del self._by_descriptor[descriptor]
        self._down = {port: it for port, it in self._down.items() if port[0] != device.name}
        for pair, queue_pair in self._pairs.items():
            if queue_pair.device is device:
                queue_pair.posted = 0
                batch.failures[pair] = f"{device.name} has failed: {why}"

    # ------------------------------------------------------------------------ commands

    def _do(self, name: str, *arguments: Any) -> None:
        match name:
            case "send":
                self._send(*arguments)
            case "open":
                self._open(arguments[0], Route(*arguments[1]))
            case "connect":
                peer = Endpoint(*arguments[1])
                self._connect(arguments[0], peer, is_found=self._ports.follows_routes)
            case "register":
                self._begin_to_register(*arguments)
            case "close":
                self._close(*arguments)
            case "warn":
                self._warn(*arguments)

    def _send(self, pair: int, message: bytes) -> None:
        if queue_pair := self._pairs.get(pair):
            try:
                queue_pair.send(message)
            except Exception as error:
                self._link.failed(pair, f"failed to send an RDMA message: {error}")

    def _open(self, pair: int, route: Route) -> None:
        try:
            ports = self._ports.ports_for(route)
        except OSError as error:
            self._link.failed(pair, "; ".join([*self._down.values(), str(error)]))
            return
        port = ports[next(self._turns) % len(ports)]
        try:
            device = self._device(port[0])
            queue_pair = self._make(device, port)
            self._pairs[pair], self._routes[pair] = queue_pair, route
            self._unproven.add(pair)
            self._numbers[device.number, queue_pair.number] = pair
            own = queue_pair.open(self._deadline_s)
        except Exception as error:
            why = (
                f"failed to create a queue pair on {port[0]} ({error}): it needs access to "
                "/dev/infiniband/uverbs* and locked memory (`ulimit -l`); see `holdfast doctor`"
            )
            self._ports.avoid(port, route)
            self._link.failed(pair, str(error) if isinstance(error, Unsupported) else why)
            return
        self._link.opened(pair, device.number, own)

    def _make(self, device: Device, port: Port) -> QueuePair:
        if not device.reserve(COMPLETIONS):
            raise Busy(f"this process has reached its limit of queue pairs on {device.name}")
        try:
            return QueuePair(self._verbs, device, port)
        except Exception:
            device.give_back(COMPLETIONS)
            raise

    def _device(self, name: str) -> Device:
        with self._devices_lock:
            known = self._devices.get(name)
            if known is None:
                known = Device(self._verbs, name, next(_NUMBERS))
                self._devices[name] = known
                for descriptor in (known.descriptor, known.event_descriptor):
                    self._by_descriptor[descriptor] = known
                    self._poller.register(descriptor, select.EPOLLIN)
            return known

    def _connect(self, pair: int, peer: Endpoint, *, is_found: bool) -> None:
        """Connects a queue pair. Unless `is_found` says that the kernel has already resolved the
        peer's address, the address is first resolved in the background."""
        queue_pair = self._pairs.get(pair)
        if queue_pair is None or pair in self._draining:
            return
        try:
            if not is_found:
                self._searches.begin(pair, queue_pair.port, peer)
                return
            queue_pair.connect(peer)
        except Exception as error:
            self._link.failed(pair, f"failed to connect a queue pair: {error}")
            return
        self._link.connected(pair)

    def _take_searches(self) -> None:
        for pair, peer, why in self._searches.take():
            if why:
                self._link.failed(pair, why)
            else:
                self._connect(pair, peer, is_found=True)

    def _begin_to_register(self, domain: int, *memory: Any) -> None:
        """Registers memory on a new thread, so that this one keeps handling responses."""
        try:
            Thread(
                target=self._register, args=(domain, *memory), name="holdfast-rdma-pin", daemon=True
            ).start()
        except RuntimeError:  # The process has reached its limit of threads.
            self._register(domain, *memory)

    def _register(
        self, domain: int, address: int, nbytes: int, readonly: bool, on_device: bool
    ) -> None:
        with self._devices_lock:
            device = next((it for it in self._devices.values() if it.number == domain), None)
        if device is None:
            self._link.not_registered(domain, "the RDMA device has failed")
        else:
            try:
                if on_device:
                    self._check_reach(device, address)
                    registered, _ = device.register_gpu_memory(address, nbytes, readonly=readonly)
                else:
                    registered = device.register(address, nbytes, readonly=readonly)
                self._link.registered(domain, registered)
            except (OSError, Unsupported) as error:
                cause = (
                    f"({error.strerror}){_ADVICE.get(error.errno, '')}"
                    if isinstance(error, OSError)
                    else f"as GPU memory ({error})"
                )
                if nbytes > device.region_bytes_max:
                    cause = (
                        f"(its max_mr_size is {device.region_bytes_max} bytes): divide the memory "
                        "into smaller regions"
                    )
                why = f"failed to register {nbytes} bytes with {device.name} {cause}"
                self._warn(why)
                self._link.not_registered(domain, why)
        with self._registered:
            self._registered.notify_all()

    def _check_reach(self, device: Device, address: int) -> None:
        if self._kept_from and (device.name, cuda_driver.gpu_of(address)) in self._kept_from:
            raise Unsupported("it has failed the test of GPUDirect")

    def _close(self, pair: int) -> None:
        queue_pair = self._pairs.get(pair)
        if queue_pair is None:
            self._link.closed(pair)  # The queue pair was never created.
            return
        if pair in self._unproven:
            self._unproven.remove(pair)
            self._ports.avoid(queue_pair.port, self._routes[pair])
        try:
            queue_pair.fail()
        except Exception as error:
            _LOG.debug("a queue pair was already destroyed: %s", error)
            queue_pair.posted = 0
        self._draining[pair] = time.monotonic() + _DRAIN_S

    def _warn(self, why: str) -> None:
        level = logging.DEBUG if self._warned else logging.WARNING
        self._warned = True
        _LOG.log(level, "RDMA is temporarily unavailable: %s", why)

    # ------------------------------------------------------------------------ completions

    def _take(self, device: Device, batch: CompletionBatch) -> None:
        ended = device.take()
        batch.wakes.append(len(ended))
        for entry in ended:
            pair = self._numbers.get((device.number, entry.qp_num))
            if pair is None:
                continue
            queue_pair = self._pairs[pair]
            is_receive = entry.wr_id < SEND_ID
            if pair in self._draining:
                # Do not repost the receive, because some devices would never flush it.
                queue_pair.posted -= is_receive
            elif entry.status == STATUS_FLUSHED:
                queue_pair.posted -= is_receive
                # If a data node's request broke the queue pair, flushed entries are the only sign.
                batch.failures.setdefault(pair, "the queue pair has failed")
            elif entry.status != 0:
                queue_pair.posted -= is_receive
                batch.failures[pair] = f"a message was not delivered (status {entry.status})"
            elif is_receive:
                self._unproven.discard(pair)
                batch.messages.append((pair, queue_pair.received(entry.wr_id, entry.byte_len)))
                try:
                    queue_pair.await_next(entry.wr_id)
                except Exception as error:  # The watchdog may have reset the queue pair.
                    queue_pair.posted -= 1
                    batch.failures.setdefault(pair, f"failed to await an RDMA message: {error}")

    def _end_drained(self, now_s: float) -> None:
        for pair, until_s in list(self._draining.items()):
            queue_pair = self._pairs[pair]
            if queue_pair.posted > 0 and now_s < until_s:
                continue
            del self._draining[pair], self._pairs[pair], self._routes[pair]
            del self._numbers[queue_pair.device.number, queue_pair.number]
            try:
                queue_pair.close()
            except Exception as error:  # It is in the error state, so it accepts no writes anyway.
                _LOG.warning("failed to close a queue pair: %s", error)
            queue_pair.device.give_back(COMPLETIONS)
            self._link.closed(pair)
