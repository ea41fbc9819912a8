"""An open KV space, in which blocks are looked up, read and written."""

from __future__ import annotations

from functools import cached_property
from typing import Any

from holdfast._gpu.gpu import ArrayRegion, register_array
from holdfast._kv.aio import SpaceAio
from holdfast._kv.calls import SpaceCalls
from holdfast._kv.futures import SpaceFutures
from holdfast._kv.keys import Keys
from holdfast._kv.results import (
    DeleteResult,
    ExistsResult,
    GetResult,
    PinResult,
    PutResult,
    StatResult,
    all_hits,
)
from holdfast._kv.retentions import Retention, holder_name, joined, listed
from holdfast._memory.device_arrays import is_device_array
from holdfast._memory.region import Region
from holdfast._memory.segments import BlockMemory, Segments
from holdfast._meta.space_binding import FaultTolerance, SpaceBinding
from holdfast._session import Session


class Space:
    """An open space of blocks. `Cluster.space` creates it, and it is thread-safe.

    Every call that takes keys has three forms:

        result = space.get(keys, segments)            # blocking
        pending = space.futures.get(keys, segments)   # returns a Pending
        result = await space.aio.get(keys, segments)  # asyncio

    Such a call takes `keys` (see `Keys`) and a `deadline` in seconds, whose default comes from the
    cluster's `Timeouts`. A key that is missing or cannot be served has a status in the result and
    never raises.

    Raises:
        InvalidArgument: An argument is invalid.
        Busy: Too many calls or bytes are in flight.
        NotFound: The space was deleted.
        Unauthenticated: The tenant was deleted, or its key was revoked.
        Closed, ForkedError: The cluster object is closed, or belongs to the parent process.
    """

    def __init__(self, session: Session, binding: SpaceBinding) -> None:
        self._session = session
        self._binding = binding
        self._calls = SpaceCalls(session, binding)
        self._get_plain = session.native.get_plain
        self._get_ms = self._calls.get_ms
        self._number = binding.number

    # ------------------------------------------------------------------------ properties

    @property
    def name(self) -> str:
        """The name of the space."""
        return self._binding.name

    @property
    def number(self) -> int:
        """The number of the space, which is unique in the cluster and never reused."""
        return self._binding.number

    @property
    def block_bytes(self) -> int:
        """The size of every block in bytes."""
        return self._binding.block_bytes

    @property
    def redundancy(self) -> str:
        """The redundancy: "single", "mirror:N" or "ec:K+M"."""
        return self._binding.info.redundancy

    @property
    def storage_class(self) -> str:
        """The storage class: "cache" or "durable"."""
        return self._binding.storage_class

    @property
    def write_quorum(self) -> int:
        """How many owners must sync a durable block before its put succeeds; 0 for a cache."""
        return self._binding.info.write_quorum

    @property
    def fault_tolerance(self) -> FaultTolerance | None:
        """The fault tolerance if `Cluster.space` has just created the space; otherwise None."""
        return self._binding.fault_tolerance

    @property
    def ttl(self) -> int:
        """Seconds after which a stored block expires; 0 means never."""
        return self._binding.info.ttl_s

    @property
    def priority(self) -> int:
        """From 0 to 255. Blocks of higher priority are evicted later."""
        return self._binding.info.priority

    @property
    def fingerprint(self) -> str:
        """What the bytes depend on, as given when the space was created."""
        return self._binding.info.fingerprint

    @cached_property
    def futures(self) -> SpaceFutures:
        """The same calls without blocking. Each returns a `Pending`."""
        return SpaceFutures(self._calls, self._session.completions)

    @cached_property
    def aio(self) -> SpaceAio:
        """The same calls for asyncio."""
        return SpaceAio(self._calls, self._session.completions)

    # ------------------------------------------------------------------------ memory

    def register(self, buffer: Any) -> Region:
        """Registers existing memory for gets and puts.

            region = space.register(numpy.empty(64 << 20, numpy.uint8))

        With RDMA this pins the memory, which takes about a second for a few gigabytes. Its pages
        must then stay mapped (no `MADV_DONTNEED`), and a fork copies them.

        Args:
            buffer: C-contiguous memory that supports the buffer protocol, `__array_interface__`,
                DLPack or `__cuda_array_interface__`, on the host or on a CUDA GPU. The region keeps
                a reference to it until the region is closed.

        Raises:
            Unsupported: The buffer is in GPU memory, and CuPy is missing or the GPU is not CUDA.
            InvalidArgument: The buffer is not contiguous memory.
        """
        self._session.check_usable()
        close_s = self._session.timeouts.close_s
        register = register_array if is_device_array(buffer) else Region.of_buffer
        return self.preregister(register(buffer, self.block_bytes, close_s))

    def allocate(self, nbytes: int) -> Region:
        """Allocates shared memory, from which data nodes on this host copy puts directly.

        Args:
            nbytes: The size in bytes.

        Raises:
            Unavailable: There is not enough memory.
        """
        self._session.check_usable()
        close_s = self._session.timeouts.close_s
        return self.preregister(Region.allocated(nbytes, self.block_bytes, close_s))

    def preregister(self, region: Region, *, wait: bool = True) -> Region:
        """Registers a region with this cluster's RDMA devices ahead of its first use.

        `register` and `allocate` already do this. Without RDMA it has no effect.

        Args:
            region: Memory that was registered without this cluster, and will be used with it.
            wait: Whether to wait until the memory is pinned.

        Returns:
            The same region.
        """
        if (rdma := self._session.rdma) is not None:
            used = region.rdma_regions(rdma) if isinstance(region, ArrayRegion) else [region]
            for each in used:
                rdma.register(each._native, wait=wait)
        return region

    # ------------------------------------------------------------------------ calls

    def match(self, keys: Keys, *, prefetch: bool = True, deadline: float | None = None) -> int:
        """Returns the length of the longest prefix of `keys` that is stored.

        Each call counts as one prompt in the hit rate. For other lookups, use `exists`.

        Args:
            keys: The keys of a prompt's blocks, in order.
            prefetch: Whether the nodes start reading that prefix from flash, for the get that
                usually follows.
            deadline: Seconds after which the remaining keys count as missing.
        """
        return self._calls.match(keys, prefetch, deadline).run()

    def exists(
        self, keys: Keys, *, prompt: bool = False, deadline: float | None = None
    ) -> ExistsResult:
        """Returns which of `keys` are stored.

        Args:
            keys: The keys to look up.
            prompt: Whether the keys count for the hit rate curve. See `count_prompt`.
            deadline: Seconds after which the remaining keys count as missing.
        """
        return self._calls.exists(keys, prompt, deadline).run()

    def count_prompt(self, blocks: int, hit_blocks: int) -> None:
        """Counts a prompt in the hit rate, for a caller that cannot use `match`. It never blocks.

            left, right = shards[0].exists(keys, prompt=True), shards[1].exists(keys)
            shards[0].count_prompt(len(keys), min(left.prefix, right.prefix))

        Call it once for each request, on one of its spaces, and pass `prompt=True` to the request's
        first lookup in that space.

        Args:
            blocks: The length of the prompt.
            hit_blocks: How many of those blocks the caller could use.
        """
        self._calls.count_prompt(blocks, hit_blocks)

    def touch(self, keys: Keys, *, deadline: float | None = None) -> ExistsResult:
        """Records a use of blocks without reading them, and returns which are stored.

        When you store only the later blocks of a prompt, touch its earlier blocks too. Otherwise
        the earlier blocks are evicted first, and the later ones are useless without them.
        """
        return self._calls.touch(keys, deadline).run()

    def prefetch(self, keys: Keys, *, deadline: float | None = None) -> ExistsResult:
        """Starts reading blocks from flash into the nodes' memory, and returns which are stored.

            space.prefetch(keys)   # the agent's tool is about to return
            ...
            space.get(keys, segments)

        The call does not wait for flash, and counts as a use of the blocks. A node reads ahead at
        most a quarter of its memory at a time, from the first key on, and leaves the rest to the
        get.
        """
        return self._calls.prefetch(keys, deadline).run()

    def get(self, keys: Keys, segments: BlockMemory, *, deadline: float | None = None) -> GetResult:
        """Reads blocks into the caller's memory and verifies their checksums.

            result = space.get([b"a", b"b"], region.blocks(indices=[0, 1]))
            if result.all_hit: ...

        Nothing writes to the memory after the call returns or raises. The memory of a key that is
        not a hit has undefined contents. GPU memory is written only after the work already queued
        in its current CUDA stream has ended. That wait does not count against the deadline.

        Args:
            keys: The keys to read.
            segments: One destination for each key. If they overlap, their contents are undefined
                and the keys may be reported as corrupt. A device array stands for all its blocks.
            deadline: Seconds after which the remaining keys time out.
        """
        if deadline is None and type(segments) is Segments and self._binding.failure is None:
            # The fast path for a plain get. The general path's checks take 15 us with cold CPU
            # caches, which is a tenth of the time to get a small block.
            outcome = self._get_plain(self._number, keys, segments._native, self._get_ms)
            if isinstance(outcome, int):
                return all_hits(outcome)
            if outcome is not None:
                self._session.observe(outcome[1])
                return GetResult(*outcome)
        return self._calls.get(keys, segments, deadline).run()

    def put(
        self,
        keys: Keys,
        segments: BlockMemory,
        first_position: int = 0,
        *,
        deadline: float | None = None,
    ) -> PutResult:
        """Stores blocks from the caller's memory. A key that is already stored is left as it is.

            result = space.put([b"a", b"b"], region.blocks(indices=[0, 1]))
            if result.all_kept: ...

        Args:
            keys: The keys to store.
            segments: One source for each key. The memory must not change during the call. A device
                array stands for all its blocks. GPU memory is read only after the work already
                queued in its CUDA stream has ended.
            first_position: The position of the first block in its prefix; the others follow it.
                Among blocks of similar age, the one with the highest position is evicted first.
            deadline: Seconds after which the remaining keys time out.
        """
        return self._calls.put(keys, segments, first_position, deadline).run()

    def pin(self, keys: Keys, seconds: float, *, deadline: float | None = None) -> PinResult:
        """Protects stored blocks from eviction for a while, within the tenant's quota.

        A pin ends early only if a node needs memory for a new block and has no other slot. That
        happens when the tenant's pins exceed its share, or when a few pins would keep the node from
        storing any block of some size.

        Args:
            keys: The keys to pin.
            seconds: The duration, above 0 and up to 600, with a resolution of 1 ms.
            deadline: Seconds after which the remaining keys time out.
        """
        return self._calls.pin(keys, seconds, deadline).run()

    def retain(
        self, keys: Keys, seconds: float, holder: str = "", *, deadline: float | None = None
    ) -> PinResult:
        """Keeps stored blocks in the nodes' memory until `release` or for `seconds`.

            space.retain(keys, 300, "session-17")
            ...
            space.release_all("session-17")

        The call adds to what the holder retains already. Blocks that are only on flash are read
        first. On each node a tenant may retain half of its memory. At that limit, the retentions
        that have been idle longest end. If this holder's blocks alone exceed it, the further keys
        get `Status.FULL` and the reason "retention_limit". A retention survives a restart of a
        node, and can end early as a `pin` can.

        Args:
            keys: The keys to retain.
            seconds: The duration, above 0 and up to 3,600. A block that the holder retains for
                longer keeps its time.
            holder: Any text, such as a session id. A block stays while any holder retains it.
            deadline: Seconds after which the remaining keys time out.
        """
        return self._calls.retain(keys, seconds, holder, deadline).run()

    def release(self, keys: Keys, holder: str = "", *, deadline: float | None = None) -> PinResult:
        """Ends a holder's retention of blocks, which stay cached until they are evicted.

        Args:
            keys: The keys to release. Keys that are in a node's memory get `Status.HIT`.
            holder: The text that was given to `retain`.
            deadline: Seconds after which the remaining keys time out.
        """
        return self._calls.release(keys, holder, deadline).run()

    def release_all(self, holder: str, *, deadline: float | None = None) -> Retention | None:
        """Ends a holder's whole retention in this space, whichever client has made it.

        Args:
            holder: The text that was given to `retain`.
            deadline: Seconds to wait for the nodes.

        Returns:
            The retention that has ended, or None if the holder had none.

        Raises:
            PermissionDenied: The key may not write the space.
            Unavailable: No data node responded.
        """
        page = self._calls.release_all(holder, deadline).run()
        return joined(self._binding, page.parts.get(holder_name(holder), ()))

    def retentions(self, *, deadline: float | None = None) -> list[Retention]:
        """Returns what each holder retains in this space, in order of the holders.

            for it in space.retentions():
                print(it.holder, it.blocks, it.expires_in_s)

        Args:
            deadline: Seconds to wait for the nodes, for each page of up to 1,024 holders.

        Raises:
            PermissionDenied: The key may not read the space.
            Unavailable: No data node responded.
        """
        return list(
            listed(self._binding, lambda first: self._calls.retentions(first, deadline).run())
        )

    def delete(self, keys: Keys, *, deadline: float | None = None) -> DeleteResult:
        """Deletes the blocks of `keys`, even if they are pinned."""
        return self._calls.delete(keys, deadline).run()

    def stat(self, keys: Keys, *, deadline: float | None = None) -> StatResult:
        """Returns the data node, checksum and age of each stored block of `keys`."""
        return self._calls.stat(keys, deadline).run()

    def __repr__(self) -> str:
        return f"<Space {self.name!r}: number {self.number}, blocks of {self.block_bytes} bytes>"
