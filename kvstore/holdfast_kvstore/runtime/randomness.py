"""Random numbers for jitter and for spreading load."""

import random
from typing import Final

RANDOM: Final = random.SystemRandom()
"""Use this instead of the functions of `random`, whose state belongs to the application.

A draw from that state would change what a seeded program computes, and processes with the same
seed, such as the ranks of a training job, would all retry at the same moment.
"""
