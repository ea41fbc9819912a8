"""A seeded generator of coding agents' sessions.

A session begins with a long prompt, appends a few blocks in each turn, pauses for very different
times, now and then rewrites its history, and then ends for good. Sessions share no blocks.

The distributions are fitted to 80 sessions of the anonymized traces in Callan Fox's
kv-cache-tester (github.com/callanjfox/kv-cache-tester), with pauses cut to ten minutes.

Example:
    requests = agent_requests(seed=1, sessions=40, coarseness=8)
    trace = Trace(tuple(request.blocks for request in requests))
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator
from dataclasses import dataclass

# Sessions start at this mean interval, so their number sets the trace's length and not its load.
START_INTERVAL_S = 22.5
# A session that has this many blocks in its first prompt is long already, and has fewer turns left.
LONG_PROMPT_BLOCKS = 2500
# The share of turns that keep only the system prompt, as a compaction does.
REWRITE_SHARE = 0.02
SYSTEM_PROMPT_BLOCKS = 230
# The share of turns that replace the previous prompt's last block.
EDIT_SHARE = 0.045


@dataclass(frozen=True)
class _LogNormal:
    """A log-normal distribution whose draws are clamped to a range."""

    mu: float
    sigma: float
    low: int
    high: int

    def draw(self, source: random.Random) -> int:
        return min(self.high, max(self.low, round(source.lognormvariate(self.mu, self.sigma))))


_FIRST_PROMPT_BLOCKS = _LogNormal(7.0, 1.05, 240, 13_000)
_TURNS = _LogNormal(3.1, 0.7, 4, 67)
_APPENDED_BLOCKS = _LogNormal(2.75, 1.12, 1, 1500)
_REWRITTEN_BLOCKS = _LogNormal(6.85, 0.9, 40, 11_000)
# Most pauses are a tool's run. The others are a person's, and ten times as long.
_TOOL_PAUSE_MS = _LogNormal(9.75, 0.55, 4000, 600_000)
_PERSON_PAUSE_MS = _LogNormal(11.9, 1.1, 4000, 600_000)
_PERSON_PAUSE_SHARE = 0.2


@dataclass(frozen=True)
class AgentRequest:
    """One turn of a session.

    timestamp_ms: the time of arrival, from the start of the trace.
    session: the session's number, from 0.
    blocks: the ids of the prompt's blocks, in order. An id names its whole prefix.
    """

    timestamp_ms: int
    session: int
    blocks: tuple[int, ...]


def agent_requests(seed: int = 1, sessions: int = 80, coarseness: int = 1) -> list[AgentRequest]:
    """Returns the requests of all sessions in order of arrival.

    Args:
        seed: Equal arguments give equal requests.
        sessions: A session has about 25 turns and 3,300 distinct blocks. About 60 are live at a
            time once the trace is under way, so fewer than that also lower the load.
        coarseness: So many blocks of the original count as one. It shrinks the prompts, whose
            median is about 1,400 blocks, and changes neither the turns nor their times.

    Raises:
        ValueError: `sessions` or `coarseness` is less than 1.
    """
    if sessions < 1 or coarseness < 1:
        raise ValueError(f"sessions ({sessions}) and coarseness ({coarseness}) must be at least 1")
    source, ids = random.Random(seed), itertools.count()
    requests = []
    for session in range(sessions):
        now_ms = round(source.uniform(0, sessions * START_INTERVAL_S * 1000))
        prompt: tuple[int, ...] = ()
        for kept, length in _turns(source):
            prompt = prompt[: kept // coarseness]
            prompt += tuple(itertools.islice(ids, max(1, length // coarseness) - len(prompt)))
            requests.append(AgentRequest(now_ms, session, prompt))
            by_person = source.random() < _PERSON_PAUSE_SHARE
            now_ms += (_PERSON_PAUSE_MS if by_person else _TOOL_PAUSE_MS).draw(source)
    return sorted(requests, key=lambda request: request.timestamp_ms)


def _turns(source: random.Random) -> Iterator[tuple[int, int]]:
    """Yields for each turn how many blocks of the previous prompt it keeps, and its length."""
    length = _FIRST_PROMPT_BLOCKS.draw(source)
    turns = _TURNS.draw(source) * min(1.0, LONG_PROMPT_BLOCKS / length)
    yield 0, length
    for _ in range(round(turns) - 1):
        kind = source.random()
        if kind < REWRITE_SHARE:
            kept, added = SYSTEM_PROMPT_BLOCKS, _REWRITTEN_BLOCKS.draw(source)
        else:
            kept = length - 1 if kind < REWRITE_SHARE + EDIT_SHARE else length
            added = _APPENDED_BLOCKS.draw(source)
        length = kept + added
        yield kept, length
