"""A worker that loads all tensors of a model, from Holdfast or through Run:ai's streamer."""

from __future__ import annotations

import itertools
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np

from bench.peers.ranks.worker import RANKS, Place
from bench.peers.weights.worker import Tensors, from_streamer, from_volume

_TENSOR_BYTES_MAX = 32 << 20


class _Worker:
    def __init__(self, read: Callable[..., Tensors]) -> None:
        self._read = read
        self._parameter = np.ones(_TENSOR_BYTES_MAX, np.uint8)

    def load(self, arguments: dict[str, Any]) -> None:
        """Copies each tensor once, as an engine copies it into a parameter."""
        for _, data in self._read(**arguments):
            self._parameter[: data.nbytes] = data.reshape(-1)

    def checksums(self, arguments: dict[str, Any]) -> dict[str, int]:
        """Loads the model too, and returns the CRC-32 of each tensor."""
        return {name: zlib.crc32(data) for name, data in self._read(**arguments)}


def holdfast_worker(_place: Place) -> _Worker:
    """Reads as the load format `holdfast` does, each time on a host without a local copy."""
    folders = (Path(f"assets-{load}") for load in itertools.count())
    return _Worker(lambda **arguments: from_volume(**arguments, assets=next(folders)))


def streamer_worker(place: Place) -> _Worker:
    """Joins the process group through which distributed streaming broadcasts tensors."""
    import torch.distributed

    meeting = Path("process-group").absolute().as_uri()
    torch.distributed.init_process_group("gloo", meeting, world_size=RANKS, rank=place.rank)
    return _Worker(from_streamer)
