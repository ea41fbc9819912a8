"""Prompts for the stand-in of vLLM."""

from __future__ import annotations

from tests.engines.vllm.vllm_stand_in import HASH_TOKENS

BLOCKS = 7


def prompt(blocks: int = BLOCKS, seed: int = 0, extra: int = 5) -> list[int]:
    return [(place * 31 + seed) % 977 for place in range(blocks * HASH_TOKENS + extra)]
