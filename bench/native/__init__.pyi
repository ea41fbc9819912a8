from typing import Self, final

from typing_extensions import Buffer

@final
class RawPeer:
    """The server that a `RawProbe` measures raw TCP against. It listens on loopback only."""

    def __new__(cls, set_bytes: int, seed: int) -> Self:
        """Listens on a free port, with `set_bytes` of incompressible data. Raises OSError."""
    @property
    def address(self) -> str: ...
    def serve(self) -> None:
        """Serves until the process ends."""

@final
class RawProbe:
    """One TCP connection to a `RawPeer`; every call raises OSError when it breaks."""

    def __new__(cls, address: str) -> Self: ...
    def receive(
        self,
        destination: Buffer,
        total: int,
        read_bytes: int,
        write_bytes: int,
        tuned: bool = False,
    ) -> float:
        """Seconds to read `total` bytes into `destination`, over and over.

        `tuned` sets a receive low-water mark, as Holdfast does.
        """
    def send(
        self, source: Buffer, total: int, read_bytes: int, write_bytes: int, tuned: bool = False
    ) -> float:
        """Seconds until the peer has read `total` bytes of `source`.

        `tuned` sends by reference and sets the peer's low-water mark, as Holdfast does.
        """
    def round_trips(self, reply_bytes: int, count: int, spinning: bool) -> list[int]:
        """Nanoseconds of each exchange of a 32-byte request for `reply_bytes`."""

def raw_copy(source: Buffer, destination: Buffer, block_bytes: int, order: list[int]) -> float:
    """Copies the blocks of `source` that `order` lists into `destination`; returns the seconds."""

def raw_fill(destination: Buffer, seed: int) -> None:
    """Fills memory with incompressible bytes, the same for the same seed."""

@final
class Engine:
    """The engine that data nodes run, with one space and without sockets."""

    def __new__(
        cls,
        *,
        arena_bytes: int,
        block_bytes: int,
        extent_bytes: int = 16 << 20,
        prefault: bool = True,
    ) -> Engine:
        """Raises ValueError for settings out of range, OSError when memory is refused."""
    def fill(self, first: int, count: int) -> tuple[float, int]:
        """Puts blocks `first` to `first + count - 1` without touching their payload.

        Returns the seconds it took and the most bytes of index seen meanwhile. Raises
        MemoryError when not all were stored.
        """
    def lookup_rate(self, stored: int, batches: int) -> float:
        """Looks up batches of 256 random ids, half of them absent, and returns keys per second.

        The ids that are present are drawn from blocks 0 to `stored - 1`."""
    @property
    def blocks(self) -> int:
        """Blocks stored now."""

@final
class Trace:
    """Requests, each a list of block numbers in prefix order.

    A block is a hit when it and all before it in its request are stored; the missing ones are put
    then. Capacities are in blocks, results are hits over the whole trace.
    """

    def __new__(cls, blocks: Buffer, lengths: Buffer) -> Trace:
        """Takes all requests concatenated (`uint64[references]`) and their `uint64` lengths.

        Raises ValueError if the lengths do not add up, and BufferError for another item type."""
    @property
    def references(self) -> int:
        """The total number of block references in all requests."""
    def engine_hits(self, capacity_blocks: int) -> int:
        """Hits of the engine with the eviction that data nodes run. Raises OSError."""
    def lru_hits(self, capacity_blocks: int) -> int:
        """Hits of the least-recently-used policy."""
    def s3fifo_hits(self, capacity_blocks: int) -> int:
        """Hits of S3-FIFO as published."""
    def belady_hits(self, capacity_blocks: int) -> int:
        """Returns the number of hits under Belady's optimal eviction policy."""
