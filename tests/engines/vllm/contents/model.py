"""A stand-in model whose KV depends on layer, head, position, tokens and media.

Each forward pass compares everything that it attends to with what the model would have computed.
If anything differs, it writes garbage and samples WRONG, as a real model's output would be wrong.
"""

import hashlib
from dataclasses import dataclass

import numpy as np

from holdfast import Region
from holdfast.engines.vllm.worker.kv_memory import HostMemory, TensorView, page_of
from tests.engines.vllm.contents.configs import layer_name
from tests.engines.vllm.contents.scenario import DRAFT_TOKENS, LATENT, RATIO

WRONG = 1
GARBAGE = 0xBAD
IMAGE_TOKEN, IMAGE_TOKENS = 2, 24
_SPARE_TOKENS = 16


class Truth:
    """The tokens of a request, with those that it must generate, and a digest of each prefix."""

    def __init__(self, prompt, image_pixels):
        self.tokens, digests, digest = [], [], (prompt.salt or "").encode()
        first, content = prompt.image or (-IMAGE_TOKENS, None)
        for position in range(prompt.length + prompt.outputs + _SPARE_TOKENS):
            token, image = (
                3 + position % 97 + (prompt.branch if position >= prompt.branch else 0),
                (),
            )
            if position >= min(prompt.length, prompt.answered):
                token = 3 + digest[0]
            elif first <= position < first + IMAGE_TOKENS:
                token, image = IMAGE_TOKEN, (content, image_pixels)
            digest = hashlib.sha256(digest + repr((token, image)).encode()).digest()
            self.tokens.append(token)
            digests.append(int.from_bytes(digest[:7]))
        self.digests = np.array(digests, np.int64)


@dataclass
class Layer:
    """One rank's cache of one layer."""

    group: int
    array: np.ndarray
    """[blocks, heads, tokens]."""
    salts: np.ndarray
    """For each of its heads, a number that no other layer or head has."""
    lookahead: int


class RankCaches:
    """One rank's KV cache. It also offers what the connector reads from vLLM's tensors."""

    def __init__(self, model, deployment, rank, blocks):
        self._model, self._deployment, self._rank, self._blocks = model, deployment, rank, blocks
        self._bytes = np.full(blocks * sum(self._page_items()), GARBAGE, np.int64)
        self.layers, self.replicas, offset = {}, {}, 0
        last = (len(model.groups) - 1, len(model.groups[-1].heads) - 1)
        for number, group in enumerate(model.groups):
            for index, total in enumerate(group.heads):
                heads = self._heads(group, total)
                size = blocks * len(heads) * group.block_tokens
                flat, offset = self._bytes[offset : offset + size], offset + size
                array = flat.reshape(blocks, len(heads), -1)
                if not deployment.heads_outermost:
                    array = flat.reshape(blocks, -1, len(heads)).swapaxes(1, 2)
                salts = (heads + 100 * index + 1000 * number) << 40
                lookahead = model.lookahead if (number, index) == last else 0
                self.layers[layer_name(number, index)] = Layer(number, array, salts, lookahead)
                if deployment.shows_replicas and 0 < total <= deployment.ranks:
                    self.replicas[layer_name(number, index)] = deployment.ranks // total

    def _page_items(self):
        for group in self._model.groups:
            yield from (len(self._heads(group, it)) * group.block_tokens for it in group.heads)

    def _heads(self, group, total):
        ranks = self._deployment.ranks
        if group.kind == "state":
            return np.array([self._rank + ranks])
        first = self._rank * total // ranks
        return (
            np.arange(first, first + max(1, total // ranks)) if total != LATENT else np.array([0])
        )

    def __contains__(self, layer):
        return layer in self.layers

    def pages(self, layers, heads):
        arrays = [self.layers[name].array for name in layers]
        start = self._bytes.ctypes.data
        views = [TensorView(0, it.ctypes.data - start, it.shape, it.strides, 8) for it in arrays]
        return [page_of("layer", view, self._blocks, heads) for view in views]

    def canary(self, specs, block_tokens, heads):
        count = self.layers[next(iter(specs))].array.shape[1] // heads.slices
        return f"{count} {block_tokens} {count == 1 or self._deployment.heads_outermost}"

    def memory(self, pages, *_):
        return HostMemory({0: Region.of_buffer(self._bytes.view(np.uint8), 1, 10.0)}, pages)

    def copy_block(self, source, destination):
        """vLLM copies a block of which a request reuses only the first tokens."""
        for layer in self.layers.values():
            layer.array[destination] = layer.array[source]

    def write(self, work, *, is_right):
        """Writes the KV of the tokens that `work` computes."""
        for layer in self.layers.values():
            group = self._model.groups[layer.group]
            positions = self._written(layer, work)
            blocks, slots, positions = self._slots(layer, work, positions)
            values = self._values(layer, work, positions)
            last = positions | (RATIO - 1) * group.is_compressed
            is_final = (positions + layer.lookahead < work.known_after) & (last < work.accepted)
            values = np.where(is_final[:, None] & is_right, values, GARBAGE)
            layer.array[blocks[blocks > 0], :, slots[blocks > 0]] = values[blocks > 0]
            if group.kind == "state" and work.drafts:
                running = (work.end - 1) // group.block_tokens
                layer.array[work.tables[layer.group][running : running + 1 + DRAFT_TOKENS]] = (
                    GARBAGE
                )

    def keep_boundary_states(self, work):
        """After a pass with drafts, vLLM moves an accepted state that ends a block into that."""
        for layer in self.layers.values():
            group = self._model.groups[layer.group]
            end = work.accepted - work.accepted % group.block_tokens
            if group.kind == "state" and work.drafts and end > work.start:
                block = work.tables[layer.group][end // group.block_tokens - 1]
                layer.array[block, :, 0] = self._values(layer, work, np.array([end - 1]))

    def _written(self, layer, work):
        group = self._model.groups[layer.group]
        # A drafter writes its last positions again once it knows the tokens that follow them.
        first = max(0, work.start - max(0, layer.lookahead - 1))
        if group.kind == "state":
            first = work.end - 1
        elif group.kind == "ring":
            first = max(first, work.end - group.block_tokens)
        elif group.kind != "replay":
            first = max(first - first % RATIO * group.is_compressed, work.replayed.stop)
        return np.arange(first, work.end)

    def differences(self, work, *, of_states):
        """Describes the KV from earlier passes that `work` attends to and that is wrong."""
        for name, layer in self.layers.items():
            group = self._model.groups[layer.group]
            if (group.kind in ("state", "ring")) != of_states:
                continue
            if group.kind == "state" and work.follows_drafts:
                continue  # The runner finds it among the drafts' states.
            end = work.start - max(0, layer.lookahead - 1)
            first = {
                "full": 0,
                "window": end - group.span + 1,
                "replay": max(end - group.span + 1, work.replayed.start),
                "chunk": work.start - work.start % (group.span or 1),
                "state": end - 1,
                "ring": end - end % RATIO,
            }[group.kind]
            if group.kind == "full" and work.start in work.replayed:
                end = work.replayed.stop
            end -= end % RATIO * group.is_compressed
            blocks, slots, positions = self._slots(layer, work, np.arange(max(0, first), end))
            wrong = (layer.array[blocks, :, slots] != self._values(layer, work, positions)).any(1)
            if wrong.any():
                yield f"rank {self._rank}, {name}, positions {positions[wrong].tolist()}"

    def _slots(self, layer, work, positions):
        """Returns the block and the slot of those positions that this rank holds, and those."""
        group, deployment = self._model.groups[layer.group], self._deployment
        table = np.array(work.tables[layer.group])
        if group.kind == "state":
            return table[positions // group.block_tokens], positions * 0, positions
        if group.kind == "ring":
            return table[positions * 0], positions % group.block_tokens, positions
        ranks, run = deployment.context_ranks, deployment.interleave
        positions = positions[positions // run % ranks == self._rank % ranks]
        places, inside = np.divmod(positions, group.block_tokens * ranks)
        return table[places], inside // (run * ranks) * run + inside % run, positions

    def _values(self, layer, work, positions):
        values = work.truth.digests[positions]
        for distance in range(1, layer.lookahead + 1):
            values = values + (np.array(work.truth.tokens)[positions + distance] << 8 * distance)
        return values[:, None] ^ layer.salts


@dataclass
class Work:
    """What a forward pass does for one request."""

    truth: Truth
    tables: tuple
    start: int
    end: int
    accepted: int
    """The end of the tokens that are not rejected drafts."""
    known_after: int
    """The number of tokens that are known once the pass has sampled."""
    drafts: int
    follows_drafts: bool
    """Whether an earlier pass since the request was last admitted had drafts."""
    replayed: range
    """The last positions of a hit, which only groups of the kind "replay" compute again."""
