"""Stores one prompt of each model of the catalog, and loads it into an emptied engine.

Reads {"kv": the connector's settings, "names": models} and writes a result for each model.
"""

import gc
import json
import sys
import time
import traceback
from collections import Counter
from pathlib import Path
from threading import Event

from holdfast.local_cluster.waiting import wait_for
from tests.engines.real.driven import RESULT
from tests.engines.real.served_models.catalog import CATALOG
from tests.support.cuda import library

END_S = 120.0


def serve(core, name, length):
    """Serves a prompt until its blocks are stored. Returns the tokens that were loaded."""
    from vllm.sampling_params import SamplingParams
    from vllm.v1.request import Request

    tokens, options = [3 + place % 997 for place in range(length)], SamplingParams(max_tokens=1)
    request = Request(name, tokens, options, None, block_hasher=core.request_block_hasher)
    core.scheduler.add_request(request)
    loaded, until = 0, time.monotonic() + END_S
    while core.scheduler.has_requests():
        assert time.monotonic() < until, "the engine did not finish"
        _, has_computed = core.step()
        if request.status.name == "WAITING_FOR_REMOTE_KVS":
            loaded = request.num_computed_tokens
        if not has_computed:
            Event().wait(0.001)  # As vLLM does, so that other threads get the GIL.
    return loaded


def round_trip(model, settings):
    import torch
    from vllm.v1.engine.core import EngineCore

    from tests.engines.real.served_models import engine

    config = engine.engine_config(model, Path("models") / model.model_type, settings)
    with engine.rank_zero_of(config):
        core = EngineCore(config, engine.SimulatedExecutor, False)
        workers = core.model_executor.workers
        try:
            return measure(core, workers)
        finally:
            core.model_executor.shutdown()
            core.scheduler.shutdown()
            del core, workers
            gc.unfreeze()
            gc.collect()
            torch.cuda.empty_cache()


def measure(core, workers):
    handshakes = [it.connector.get_handshake_metadata() for it in workers]
    if reason := handshakes[0].reason:
        return {"refused": reason}
    unit = core.scheduler.block_size
    tokens = max(2, 512 // unit) * unit
    spaces = core.scheduler.connector._scheduler.spaces
    wait_for("the spaces", lambda: spaces.handles() and not spaces.opening, END_S)
    first = serve(core, "first", tokens + 9)
    assert core.scheduler.reset_prefix_cache()
    for worker in workers:
        for hook in ("restore", "unregister", "unregister", "restore", "restore"):
            getattr(worker.connector, f"{hook}_kv_caches")()
        worker.forward.forget()
    loaded = serve(core, "second", tokens + 9)
    totals = sum((Counter(it.connector._counters.totals()) for it in workers), Counter())
    shards = [shard for each in handshakes for shard in each.shards]
    return {
        "tokens": tokens,
        "loaded": [first, loaded],
        "wrong": [it for worker in workers for it in worker.forward.wrong][:5],
        "checked_bytes": sum(worker.forward.checked_bytes for worker in workers),
        "counted": {name: count for name, count in totals.items() if "seconds" not in name},
        "hit_tokens": unit,
        "block_bytes": max(it.block_bytes for it in shards),
        "spaces": len({it.identity for whole in shards for it in whole.cut or [whole]}),
    }


def main():
    asked = json.loads(sys.stdin.readline())
    library.load_under_cupy()
    import vllm.platforms

    # vLLM finds GPUs through NVML, which the simulation lacks.
    vllm.platforms.builtin_platform_plugins["cuda"] = lambda: "vllm.platforms.cuda.CudaPlatform"
    for model in (it for it in CATALOG if it.name in asked["names"]):
        try:
            result = round_trip(model, asked["kv"])
        except Exception as error:
            traceback.print_exc()
            result = {"refused": f"{type(error).__name__}: {error}"}
        sys.stdout.write(RESULT + json.dumps(result) + "\n")


if __name__ == "__main__":
    main()
