"""The seeds of the simulations."""

from __future__ import annotations

import os
import random

from tests.support.rounds import rounds

RUNS = int(os.environ.get("HOLDFAST_SIMULATION_RUNS", rounds(6, 24)))
FIXED_SEEDS = list(range(1, 7))


def seeds() -> list[int]:
    """The fixed seeds come first. Longer runs add new ones."""
    chosen = os.environ.get("HOLDFAST_SIMULATION_SEED")
    if chosen is not None:
        return [int(chosen)]
    fresh = random.SystemRandom()
    return FIXED_SEEDS[:RUNS] + [fresh.getrandbits(32) for _ in range(RUNS - len(FIXED_SEEDS))]
