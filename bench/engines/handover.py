"""The share of a prompt that a decoder computes again, behind a slow link.

Two `vllm serve` with the connector's defaults stand behind the proxy of the guide, and reach the
cluster through one limited link. A prompt has 4 MB of KV on average, so its request reaches the
decoder before its blocks are stored.

vLLM always computes a prompt's last token, to sample from it. The figure leaves that token out, and
the share with it stands beside. It is the larger of two counts: the tokens that vLLM's own metrics
do not show as hits, and those that the connector reports as missed, which include failed loads.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import numpy as np

from bench.engines.resident import PYTHON, ROOT, start_driver
from bench.figure import Bound, Figure
from bench.limited_link import cluster_behind_link, limited_link
from tests.engines.real.guide_proxy import complete, guide_proxy
from tests.engines.real.tiny_model import VOCABULARY, make_model
from tests.engines.real.vllm_engine import Counted, EngineSpec, Prompt, VllmEngine

_LINK_BYTES_PER_S = 25e6
_TOKENS_MAX = 2_000
_BLOCK_TOKENS = 128
"""vLLM's default on a CPU."""
_CLIENTS = 4
_DRIVER = ROOT / "tests/engines/real/drivers/vllm_serve.py"


def measure(directory: Path, prompts: int, seed: int) -> list[Figure]:
    """Needs a private network namespace. `directory` is for the model and the logs."""
    random = np.random.default_rng(seed)
    lengths = random.integers(2, _TOKENS_MAX, prompts, endpoint=True)
    asked = [Prompt(random.integers(1, VOCABULARY, length).tolist()) for length in lengths]
    with limited_link(_LINK_BYTES_PER_S) as link, cluster_behind_link() as cluster:
        spec = EngineSpec(make_model(directory / "tiny"), cluster.settings, blocks=256)
        with link.on_host():
            grown, seconds = _serve(spec, asked, directory)
        stored_per_s = link.bytes_from_host() / seconds
    hits = grown.get("vllm:external_prefix_cache_hits_total", 0)
    hits += grown.get("vllm:prefix_cache_hits_total", 0)
    # vLLM counts the last token as a hit too if the prompt ends with a full block.
    hits -= int((lengths % _BLOCK_TOKENS == 0).sum())
    tokens = int(lengths.sum())
    recomputed = max(tokens - prompts - hits, grown.get("handover_tokens_missed", 0))
    beside = {
        "recomputed": f"{recomputed:.0f} of {tokens} tokens in {prompts} prompts",
        "with each prompt's last token": f"{(recomputed + prompts) / tokens:.4f}",
        "link": f"{stored_per_s / 1e6:.1f} of {_LINK_BYTES_PER_S / 1e6:.0f} MB/s to the cluster",
    }
    bound = Bound(must=0.01, aim=0.0, at_least=False)
    return [Figure("handover_tokens_recomputed", "share", [recomputed / tokens], bound, beside)]


def _serve(
    spec: EngineSpec, asked: list[Prompt], directory: Path
) -> tuple[Mapping[str, float], float]:
    """Returns the growth of the decoder's counters, and the seconds that the prompts took."""
    request = {"spec": spec.arguments() | {"block_size": _BLOCK_TOKENS}}
    with ExitStack() as stack:
        drivers = []
        for name in ("prefill", "decode"):
            drivers.append(start_driver(_DRIVER, request, directory / f"{name}.log"))
            stack.callback(drivers[-1].close)
        prefill, decoder = (VllmEngine(driven, spec) for driven in drivers)
        url = stack.enter_context(guide_proxy(PYTHON, directory, prefill.url, decoder.url))
        counted, began_s = Counted(decoder), time.monotonic()
        with ThreadPoolExecutor(_CLIENTS) as clients:
            list(clients.map(lambda prompt: complete(url, prompt, 4), asked))
        return counted.grown(), time.monotonic() - began_s
