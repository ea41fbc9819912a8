"""`bytes_fetched_vs_stored`: how often bytes that a host needs many times cross its link."""

from __future__ import annotations

import numpy as np

from bench.engines import pinned_model
from bench.engines.resident import PYTHON, Resident
from bench.figure import Bound, Figure
from bench.limited_link import LimitedLink, cluster_behind_link, limited_link
from bench.peers.gateways.store import HOLDFAST, Node
from bench.peers.ranks import models, prompts
from bench.peers.ranks.group import LINK_BYTES_PER_S, ROUNDS_MAX
from tests.engines.real.tiny_model import VOCABULARY
from tests.engines.real.vllm_engine import BLOCK_TOKENS, EngineSpec

BOUND = Bound(1.1, 1, at_least=False)
_SAMPLES = 8
_STORED_TOKENS = 16 * BLOCK_TOKENS


def measure(rounds: int) -> list[Figure]:
    """Returns the worst load of all cases. Without a limit the cores decide, and ranks drift."""
    if not PYTHON.exists():
        raise RuntimeError("no environment with vLLM: run make engines-vllm")
    cases: dict[str, list[float]] = {}
    rounds = min(rounds, ROUNDS_MAX)
    for suffix, bytes_per_s in (("", LINK_BYTES_PER_S), (" without a limit", None)):
        with limited_link(bytes_per_s) as link:
            cases[f"eight ranks{suffix}"] = _ranks(link, rounds)
            cases[f"weights{suffix}"] = _weights(link, 1 if bytes_per_s else rounds)
            if bytes_per_s:
                cases[f"n={_SAMPLES}"] = _samples(link, rounds)
    worst = max(max(values) for values in cases.values())
    beside = {name: f"{max(values):.3f}" for name, values in cases.items()}
    return [Figure("bytes_fetched_vs_stored", "", [worst], BOUND, beside)]


def _ranks(link: LimitedLink, rounds: int) -> list[float]:
    with Node() as node:
        loads = prompts.sample({HOLDFAST: prompts.start_holdfast(node, link)}, link, rounds)
    return [load.fetched for load in loads[HOLDFAST]]


def _weights(link: LimitedLink, rounds: int) -> list[float]:
    with Node() as node:
        model = models.start_holdfast(node, link)
        return [model.load().fetched for _ in range(rounds)]


def _samples(link: LimitedLink, rounds: int) -> list[float]:
    """A real vLLM draws several samples of a prompt that only the cluster has."""
    with Node() as node:
        cluster = node.stack.enter_context(cluster_behind_link())
        # Behind this link, the default policy could find it faster to compute so small a model.
        settings = {**cluster.settings, "load_policy": "always"}
        model = pinned_model.make(node.folder / "model")
        spec = EngineSpec(model, settings, blocks=256, length=1024, dtype=pinned_model.DTYPE)
        with link.on_host():
            engine = Resident("vllm", spec, node.folder)
        node.stack.callback(engine.close)
        engine.wait_until_ready()
        random, fetched = np.random.default_rng(2026), []
        warm_up, *asked = random.integers(1, VOCABULARY, (rounds + 1, _STORED_TOKENS + 1)).tolist()
        engine.ask([warm_up], 1)  # The connector opens its space in the background.
        for prompt in asked:
            engine.ask([prompt], 1)
        engine.forget()
        for prompt in asked:
            before = link.bytes_to_host()
            answer = engine.ask([prompt], 2, _SAMPLES)
            if (hits := answer.external_hits + answer.local_hits) != _SAMPLES * _STORED_TOKENS:
                raise RuntimeError(f"the samples found only {hits} tokens together")
            stored_bytes = _STORED_TOKENS * pinned_model.KV_BYTES_PER_TOKEN
            fetched.append((link.bytes_to_host() - before) / stored_bytes)
    return fetched
