"""The recent prompts of each tenant and space, from which every hit rate is computed."""

from __future__ import annotations

from decimal import Context

from holdfast_kvstore.cache_counts import WINDOW_S
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto.cache_pb2 import PromptCounts

_EXACT = Context(prec=17)
"""Members must store equal bytes. Unlike `math.exp`, this gives the same result on all machines."""


def recent_prompts(reader: Reader, key: bytes, now_ms: int) -> PromptCounts:
    """Returns the counts under a `tables.prompts_key`, decayed up to a Unix time."""
    stored = PromptCounts.FromString(reader.get(key) or b"")
    idle_ms = max(0, now_ms - stored.at_ms) if stored.prompt_blocks else 0
    factor = float(_EXACT.exp(_EXACT.divide(-idle_ms, WINDOW_S * 1000)))
    return PromptCounts(
        prompt_blocks=stored.prompt_blocks * factor,
        hit_blocks=stored.hit_blocks * factor,
        at_ms=now_ms,
    )


def add_prompts(writer: Writer, key: bytes, added: PromptCounts, now_ms: int) -> None:
    """Adds to the counts under a key."""
    counts = recent_prompts(writer, key, now_ms)
    counts.prompt_blocks += added.prompt_blocks
    counts.hit_blocks += added.hit_blocks
    writer.put(key, counts.SerializeToString())


def hit_rate_of(counts: PromptCounts) -> float | None:
    """Returns the share of the prompts' blocks that were usable, or None without recent prompts."""
    return counts.hit_blocks / counts.prompt_blocks if round(counts.prompt_blocks) else None
