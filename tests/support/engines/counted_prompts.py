"""What an engine integration counts for the cluster's hit rate."""

import pytest

import holdfast
from holdfast._kv.futures import SpaceFutures


class CountedPrompts:
    """Records the calls that count, and passes them on to the cluster."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.counts: list[tuple[int, int]] = []
        """The hits and the blocks of each prompt."""
        self.sampled: list[int] = []
        """The number of keys of each lookup that counts for the curve."""
        count_prompt, exists = holdfast.Space.count_prompt, SpaceFutures.exists

        def counting(space, blocks, hit_blocks):
            count_prompt(space, blocks, hit_blocks)
            self.counts.append((hit_blocks, blocks))

        def looking_up(futures, keys, *, prompt=False, deadline=None):
            if prompt:
                self.sampled.append(len(keys))
            return exists(futures, keys, prompt=prompt, deadline=deadline)

        monkeypatch.setattr(holdfast.Space, "count_prompt", counting)
        monkeypatch.setattr(SpaceFutures, "exists", looking_up)
