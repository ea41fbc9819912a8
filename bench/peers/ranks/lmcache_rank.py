"""LMCache's multi-process server, through the adapters that its connector for vLLM uses."""

from __future__ import annotations

import time

import numpy as np
import torch
import zmq
from lmcache.integration.vllm import vllm_multi_process_adapter as adapters

from bench.peers.ranks.worker import (
    BLOCK_TOKENS,
    BLOCKS,
    LATENT,
    LAYERS,
    PROMPT_BYTES,
    RANKS,
    TIMEOUT_S,
    KvRank,
    Place,
)

_TOKENS = BLOCKS * BLOCK_TOKENS
_POLL_S = 0.002


class LMCacheRank(KvRank):
    """A worker of an MLA model. The first rank also plays the scheduler, whose lookup makes the
    server fetch the prompt into the shared memory from which all ranks copy it."""

    def __init__(self, place: Place) -> None:
        super().__init__(place, np.empty(PROMPT_BYTES, np.uint8))
        url, context = place.settings["url"], zmq.Context()
        ranks = adapters.ParallelStrategy(True, RANKS, place.rank, RANKS, 1, 1)
        self._worker = adapters.LMCacheMPWorkerAdapter(url, context, "mla", BLOCK_TOKENS, ranks)
        layers = torch.from_numpy(self.cache).view(torch.bfloat16)
        layers = layers.view(LAYERS, BLOCKS, BLOCK_TOKENS, LATENT)
        self._worker.register_kv_caches({f"layer.{at}": it for at, it in enumerate(layers)}, (), {})
        if not place.rank:
            scheduler = adapters.LMCacheMPSchedulerAdapter
            self._scheduler = scheduler([url], context, "mla", BLOCK_TOKENS, ranks)

    def save(self, prompt: int) -> None:
        self._worker.submit_store_request(f"save-{prompt}", _operation(prompt), None)
        if not self._worker.store_futures.pop(f"save-{prompt}").result(TIMEOUT_S):
            raise RuntimeError("the store failed")

    def load(self, prompt: int) -> None:
        request, operation = f"load-{prompt}", _operation(prompt)
        if not self.place.rank:
            self._scheduler.maybe_submit_lookup_request(request, operation.token_ids)
            # The adapter ends a lookup that exceeds its own timeout with 0.
            while (found := self._scheduler.check_lookup_result(request)) is None:
                time.sleep(_POLL_S)
            if found != _TOKENS:
                raise RuntimeError(f"the lookup found {found} of {_TOKENS} tokens")
        self.place.barrier.wait()
        self._worker.submit_retrieve_request(request, operation, None)
        if not self._worker.retrieve_futures.pop(request)[0].result(TIMEOUT_S):
            raise RuntimeError("the retrieve failed")


def _operation(prompt: int) -> adapters.LoadStoreOp:
    return adapters.LoadStoreOp([prompt] * _TOKENS, [list(range(BLOCKS))], 0, _TOKENS)
