"""Hit rates on the trace at several sizes: the engine itself, LRU, S3-FIFO, Belady."""

from __future__ import annotations

import json
import lzma
import os
from array import array
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from matplotlib.figure import Figure as Picture

from bench import native
from bench.figure import Bound, Figure

# Block lists of Mooncake's published conversation trace, whole; `TRACE=path` takes another.
BLOCKS = Path(__file__).parent / "conversation_blocks.jsonl.xz"
PERCENTS = (5, 10, 20, 50)
BOUNDS: dict[float, Bound] = {10: Bound(0.98, 1.0), 20: Bound(0.98, 1.0), 50: Bound(0.995, 1.0)}
# The engine seeds its hashes at random, so its hits differ a little from run to run.
RUNS = 5


@dataclass(frozen=True)
class HitRates:
    """Hits by references at one size; `engine` holds one value a run."""

    percent: float
    capacity_blocks: int
    engine: tuple[float, ...]
    lru: float
    s3fifo: float
    belady: float


def measure(plots: Path) -> list[Figure]:
    """Hit rate over LRU's at each size; draws `plots/hit_rate.png`."""
    chosen = os.environ.get("TRACE")
    requests = list(read_requests(Path(chosen) if chosen else BLOCKS))
    rates = [hit_rates(requests, percent) for percent in PERCENTS]
    draw(rates, plots / "hit_rate.png")
    return [*map(_figure, rates), _exclusive(requests)]


def read_requests(path: Path) -> Iterator[list[int]]:
    """The block numbers of each request of a trace of JSON lines, plain or `.xz`."""
    content = path.read_bytes()
    if path.suffix == ".xz":
        content = lzma.decompress(content)
    for line in content.splitlines():
        yield [int(block) for block in json.loads(line)["hash_ids"]]


def hit_rates(requests: list[list[int]], percent: float) -> HitRates:
    """Replays the requests at `percent` of their distinct blocks."""
    blocks = array("Q", (block for request in requests for block in request))
    lengths = array("Q", (len(request) for request in requests))
    trace = native.Trace(blocks, lengths)
    capacity = round(len(set(blocks)) * percent / 100)
    references = trace.references
    return HitRates(
        percent,
        capacity,
        tuple(trace.engine_hits(capacity) / references for _ in range(RUNS)),
        trace.lru_hits(capacity) / references,
        trace.s3fifo_hits(capacity) / references,
        trace.belady_hits(capacity) / references,
    )


def _exclusive(requests: list[list[int]]) -> Figure:
    """What memory that held nothing which is on flash would gain at best: its size on top, here a
    16th and a quarter of a flash with room for a fifth of the trace."""
    flash, usual, large = (hit_rates(requests, 20 * (1 + it)).engine for it in (0, 1 / 16, 1 / 4))
    beside = {"with memory a quarter of flash": f"{median(large) / median(flash):.3f}"}
    return Figure(
        "hit_rate_exclusive_vs_inclusive",
        "",
        [rate / median(flash) for rate in usual],
        None,
        beside,
    )


def _figure(at: HitRates) -> Figure:
    beside = {
        "engine": f"{median(at.engine):.4f}",
        "LRU": f"{at.lru:.4f}",
        "S3-FIFO": f"{at.s3fifo:.4f}",
        "Belady": f"{at.belady:.4f}",
        "blocks": str(at.capacity_blocks),
    }
    values = [rate / at.lru for rate in at.engine]
    name = f"hit_rate_vs_lru_{at.percent}pct"
    return Figure(name, "", values, BOUNDS.get(at.percent), beside)


def draw(rates: Sequence[HitRates], path: Path) -> None:
    """Writes a PNG of the hit rate by size, one line a policy."""
    path.parent.mkdir(parents=True, exist_ok=True)
    figure = Picture(figsize=(7, 4.5), layout="constrained")
    axes = figure.subplots()
    sizes = [at.percent for at in rates]
    lines = {
        "Belady (knows the future)": [at.belady for at in rates],
        "Holdfast's engine": [sum(at.engine) / len(at.engine) for at in rates],
        "LRU": [at.lru for at in rates],
        "S3-FIFO": [at.s3fifo for at in rates],
    }
    for label, values in lines.items():
        axes.plot(sizes, values, marker="o", label=label)
    axes.set_xscale("log")
    axes.set_xticks(sizes, [f"{size} %" for size in sizes])
    axes.minorticks_off()
    axes.set_xlabel("room, share of the trace's distinct blocks")
    axes.set_ylabel("blocks found as prefix / blocks asked for")
    axes.grid(alpha=0.3)
    axes.legend()
    figure.savefig(path, dpi=150)
