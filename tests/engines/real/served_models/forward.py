"""Stands in for one rank's forward pass: it fills whole pages with bytes that tell them apart, and
checks the pages that a request arrives with."""

import ctypes
import hashlib

import numpy as np
import torch

_PERIOD_BYTES = 4093
"""A prime, so that bytes which are misplaced inside a page differ too."""
SAMPLED = 7


class Forward:
    """It serves requests that all have the same prompt, in one step or in several."""

    def __init__(self, config, cache, tensors, rank):
        self.checked_bytes = 0
        self.wrong = []
        self._config, self._rank = config, rank
        self._groups = {n: it for n, it in enumerate(cache.kv_cache_groups) if it.prefix_cacheable}
        self._pages = {name: _pages(it, cache.num_blocks) for name, it in tensors.items()}
        self._filled = []
        self._requests = {}
        """By name: the length of its prompt, its block tables, and the tokens computed."""

    def run(self, scheduled):
        """Returns the sampled tokens by request."""
        torch.cuda.synchronize()
        for source, target in scheduled.kv_cache_block_copies or ():
            for pages in self._pages.values():
                pages[target] = pages[source]
        for new in scheduled.scheduled_new_reqs:
            tables = [list(table) for table in new.block_ids]
            self._requests[new.req_id] = [
                len(new.prompt_token_ids),
                tables,
                new.num_computed_tokens,
            ]
            self._check(tables, new.num_computed_tokens)
        running = scheduled.scheduled_cached_reqs
        for name, added in zip(running.req_ids, running.new_block_ids, strict=True):
            for table, blocks in zip(self._requests[name][1], added or (), strict=False):
                table.extend(blocks)
        sampled = {}
        for name, count in scheduled.num_scheduled_tokens.items():
            length, tables, start = self._requests[name]
            self._write(tables, start, start + count)
            for number, by_request in (scheduled.mamba_prefill_checkpoints or {}).items():
                offset, block = by_request[name]
                self._fill(self._groups[number], block, start + offset)
            self._requests[name][2] += count
            sampled[name] = [SAMPLED] * (start + count >= length)
        return sampled

    def forget(self):
        """Wipes every block that was used."""
        for group, block in self._filled:
            for layer in group.kv_cache_specs:
                self._pages[layer][block] = 0

    def _write(self, tables, start, end):
        for number, group in self._groups.items():
            size = group.block_size
            if _is_recurrent(group):
                self._fill(group, tables[number][(end - 1) // size], end)
                continue
            for place in range(start // size, end // size):
                self._fill(group, tables[number][place], (place + 1) * size)

    def _fill(self, group, block, end):
        self._filled.append((group, block))
        for layer in group.kv_cache_specs:
            self._pages[layer][block] = self._content(group, layer, end)

    def _check(self, tables, tokens):
        """Every block that the next token attends to must be there, and right."""
        for number, group in self._groups.items():
            reach = 1 if _is_recurrent(group) else group.sliding_window_reach or tokens
            if chunk := getattr(group.manager_config.params, "attention_chunk_size", None):
                reach = tokens % chunk
            size = group.block_size
            for place in range(max(0, tokens - reach) // size, tokens // size):
                for layer in group.kv_cache_specs:
                    page = self._pages[layer][tables[number][place]]
                    self.checked_bytes += page.nbytes
                    if not np.array_equal(page, self._content(group, layer, (place + 1) * size)):
                        self.wrong.append(f"rank {self._rank}, {layer}, block {place}")

    def _content(self, group, layer, end):
        """The page of `layer` whose last token is before `end`."""
        name = f"{layer} {self._holder(group.kv_cache_specs[layer])} {end}"
        period = hashlib.shake_128(name.encode()).digest(_PERIOD_BYTES)
        page = self._pages[layer][0]
        repeated = period * (page.nbytes // _PERIOD_BYTES + 1)
        return np.frombuffer(repeated, np.uint8, page.nbytes).reshape(page.shape)

    def _holder(self, spec):
        """A number that ranks share if they hold the same KV."""
        size = self._config.parallel_config.tensor_parallel_size
        distinct = getattr(spec, "max_tp_shards", None) or size
        if type(spec).__name__ == "AttentionSpec" and spec.num_kv_heads == 1:
            distinct = min(distinct, self._config.model_config.get_total_num_kv_heads())
        return self._rank * min(distinct, size) // size


def _is_recurrent(group):
    return group.manager_cls.__name__ == "MambaManager"


def _pages(tensor, blocks):
    """Returns a layer's cache as bytes by block. The simulated GPU's memory is the host's."""
    width = tensor.element_size()
    rows = tensor.shape[0] // blocks
    shape = (blocks, rows, *tensor.shape[1:], width)
    strides = (rows * tensor.stride(0) * width, *(it * width for it in tensor.stride()), 1)
    first = np.ctypeslib.as_array((ctypes.c_uint8 * 1).from_address(tensor.data_ptr()))
    return np.lib.stride_tricks.as_strided(first, shape, strides)
