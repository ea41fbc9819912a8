"""The length of a test run: short by default, long with HOLDFAST_FULL=1 (`make test-full`)."""

import os
import secrets

import pytest

FULL = os.environ.get("HOLDFAST_FULL") == "1"
SECURE = os.environ.get("HOLDFAST_SECURE") == "1"
"""Whether the clusters of tests use TLS for the block protocol, and encryption at rest."""


def rounds(default, full):
    """Returns `full` in a full run, and `default` otherwise."""
    return full if FULL else default


def full_only(*values):
    """Returns a set of test parameters that only a full run uses."""
    return pytest.param(*values, marks=pytest.mark.full)


def draw_seed(default: int = 0) -> int:
    """Returns HOLDFAST_SEED if it is set, a new seed in a full run, and `default` otherwise."""
    return int(os.environ.get("HOLDFAST_SEED") or rounds(default, secrets.randbits(32)))
