"""Applies the KV hints of an SGLang lookup to its pages, including pages that are stored later."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import takewhile

from holdfast.engines._core.hints import Hints
from holdfast.engines._core.leases import ORDERS_MAX, KvLeases
from holdfast_kvstore.runtime.lru import LruCache

KEYS_MAX = 1 << 19
"""The most keys remembered for all prompts."""


@dataclass(slots=True)
class _Prompt:
    pages: set[str]
    last: str
    until: float
    """The monotonic time at which the prompt's KV lease ends."""


class HintedPrompts:
    """Assigns SGLang's writes, which do not name their request, to KV leases. A write belongs to a
    lease if it stores pages of its prompt, or continues the prompt as generated tokens do."""

    def __init__(self, leases: KvLeases[str, str], clock: Callable[[], float]) -> None:
        self._leases = leases
        self._clock = clock
        self._prompts: LruCache[tuple[str, str], _Prompt] = LruCache(KEYS_MAX)
        """By lease and last page, because a lease can have several requests in progress."""

    def looked_up(self, hints: Hints, pools: Iterable[str], keys: Sequence[str]) -> None:
        """Applies the hints of a new request. `keys` are all pages of its prompt, in order."""
        blocks = dict.fromkeys(pools, keys)
        for lease, seconds in hints.leases.items():
            if seconds:
                prompt = _Prompt(set(keys), keys[-1], self._clock() + seconds)
                # Each prompt has a minimum weight in the cache. That limits the number of prompts,
                # all of which `saved` scans for each write.
                weight = max(len(keys), KEYS_MAX // ORDERS_MAX)
                self._prompts.put((lease, keys[-1]), prompt, weight)
            else:
                for known in [it for it in self._prompts.keys() if it[0] == lease]:  # noqa: SIM118
                    self._prompts.pop(known)
            self._leases.retain(lease, seconds, blocks)

    def saved(self, pool: str, parent: str | None, keys: Sequence[str]) -> None:
        """Adds newly stored pages to their KV leases. `parent` is the page before `keys`."""
        for lease, last in self._prompts.keys():  # noqa: SIM118 - a copy, and not a dict
            prompt = self._prompts.peek((lease, last))
            if prompt is None or (keys[0] not in prompt.pages and parent != prompt.last):
                continue
            if (left_s := prompt.until - self._clock()) < 1:
                continue
            own = list(takewhile(prompt.pages.__contains__, keys))
            if (own[-1] if own else parent) == prompt.last:
                own, prompt.last = list(keys), keys[-1]
                prompt.pages.update(keys)
            self._leases.retain(lease, left_s, {pool: own})
