"""SGLang's real scheduler methods update the weights of a small module beside its real caches.

Reads one line of JSON and returns, for each check, what was seen and what was expected.
"""

from __future__ import annotations

import dataclasses
import json
import sys
import tempfile
from types import SimpleNamespace
from typing import Any
from unittest import mock

import torch
from sglang.srt.environ import envs
from sglang.srt.layers.linear import QKVParallelLinear
from sglang.srt.layers.radix_attention import RadixAttention
from sglang.srt.managers import io_struct
from sglang.srt.managers.scheduler import Scheduler
from sglang.srt.model_executor.model_runner_components.weight_updater import WeightUpdater
from sglang.srt.runtime_context import get_context, get_parallel
from sglang.srt.server_args import ServerArgs

from holdfast.engines.sglang.arguments import FINGERPRINTED, REFUSED, VARIABLES
from holdfast.engines.sglang.known_arguments import KNOWN
from holdfast.engines.sglang.running import head_replicas, running_engine
from tests.engines.real.drivers.sglang_cache import PAGE, RESULT, fetch, open_cache, store

PAGES = 4
AT_LAUNCH = 0.5


class Model(torch.nn.Linear):
    """Takes weights as SGLang's models do."""

    def load_weights(self, weights: Any) -> None:
        """Overwrites the named parameters."""
        self.load_state_dict(dict(weights), strict=False)


class Engine(Scheduler):
    """The scheduler without its constructor, which needs a GPU. What it lacks is a mock."""

    def __init__(self) -> None:
        self.forward_ct, self.draft_worker, self.uocr_runtime = 0, None, None
        self.metrics_collector = None
        model = Model(4, 4, bias=False)
        torch.nn.init.constant_(model.weight, AT_LAUNCH)
        needed = dict.fromkeys(
            field.name
            for field in dataclasses.fields(WeightUpdater)
            if field.default is field.default_factory
        )
        updater = WeightUpdater(**{**needed, "device": "cpu", "get_model": lambda: model})
        runner = SimpleNamespace(model=model, weight_updater=updater)
        self.tp_worker = SimpleNamespace(
            model_runner=runner, weight_update_runners=lambda: [("target", runner)]
        )

    def __getattr__(self, name: str) -> Any:
        if name == "weight_updater":
            raise AttributeError(name)
        return mock.MagicMock()

    def is_fully_idle(self, *_: Any, **__: Any) -> bool:
        """No request runs."""
        return True

    def wait_for_launched_forward(self) -> None:
        """No forward pass runs."""

    def attach(self, asked: dict[str, Any]) -> Any:
        """Opens caches with the backend, as the scheduler does at launch or on request."""
        return open_cache(asked)

    def update(self, value: float) -> None:
        """A session that sets every weight to `value`, without a version and without a flush."""
        self.weight_updater.begin_weight_update(io_struct.BeginWeightUpdateReqInput())
        weights = [("weight", torch.full((4, 4), value))]
        assert self.tp_worker.model_runner.weight_updater.load_weights_from_distributed(weights)[0]
        assert self.weight_updater.end_weight_update(io_struct.EndWeightUpdateReqInput()).success


def late_attach_is_refused(asked: dict[str, Any]) -> bool:
    """Whether an engine that ran without the backend is refused."""
    engine = Engine()
    engine.weight_updater = None
    try:
        engine.attach(asked)
    except Exception as error:  # SGLang wraps what a backend raises
        return "attached to a running engine" in str(error)
    return False


def updates(asked: dict[str, Any]) -> dict[str, Any]:
    """Pages follow the weights through updates."""
    engine = Engine()
    cache = engine.attach(asked)
    engine.init_weight_updater()

    def serve() -> tuple[int, int]:
        """Returns the pages that one prompt loaded and stored."""
        engine.forward_ct += 1
        return fetch(cache, 1, PAGES)["loaded"] // PAGE, store(cache, 1, PAGES, "")[
            "tokens"
        ] // PAGE

    checks: dict[str, Any] = {"at launch": ([serve(), serve()], [(0, PAGES), (PAGES, PAGES)])}
    engine.update(1.0)
    checks["while the engine has old pages"] = (serve(), (0, 0))
    engine.flush_cache(empty_cache=False)
    checks["after a flush"] = ([serve(), serve()], [(0, PAGES), (PAGES, PAGES)])
    engine.flush_cache(empty_cache=False)
    engine.update(2.0)
    checks["other weights, flushed before"] = (serve(), (0, PAGES))
    engine.update(1.0)
    engine.flush_cache(empty_cache=False)
    cache.controller.detach_storage_backend()
    cache = engine.attach(asked)
    checks["equal weights share"] = (serve(), (PAGES, PAGES))
    engine.update(AT_LAUNCH)
    engine.flush_cache(empty_cache=False)
    checks["the weights of the launch find its pages"] = (serve(), (PAGES, PAGES))
    cache.controller.detach_storage_backend()
    return checks


def settings_are_read() -> dict[str, Any]:
    """A setting that SGLang renamed would read as not set."""
    model = running_engine().model.keys() - {"model_path"}
    told = {name: f"told {name}" for name in model}
    draft = {"speculative_draft_model_path": "draft", "speculative_draft_load_format": "pt"}
    get_context().override("test", **told, **draft, enable_lora=True)
    engine = running_engine()
    seen = ({name: engine.model[name] for name in model}, engine.serves_lora)
    return {
        "settings": ((*seen, engine.draft_model_path), (told, True, "draft")),
        "the draft's load format": (engine.draft_load_format, "pt"),
    }


def replicas_are_found() -> dict[str, Any]:
    """SGLang's own layers, built for four ranks, say how many ranks hold each KV head."""

    def replicas(*kv_heads: int | None) -> int:
        layers = torch.nn.ModuleList(torch.nn.Module() for _ in kv_heads)
        for number, (layer, heads) in enumerate(zip(layers, kv_heads, strict=True)):
            layer.attn = RadixAttention(2, 8, 1.0, 1, number)
            if heads is not None:
                layer.qkv_proj = QKVParallelLinear(64, 8, 8, heads)
        runner = SimpleNamespace(model=layers)
        return head_replicas(SimpleNamespace(tp_worker=SimpleNamespace(model_runner=runner)), 4)

    group = SimpleNamespace(world_size=4, rank_in_group=0)
    sizes = dict.fromkeys(("tp_size", "attn_tp_size", "moe_tp_size"), 4)
    with get_parallel().override(tp_group=group, **sizes):
        found = [replicas(1), replicas(2, 2), replicas(1, 2), replicas(4), replicas(1, None)]
    return {"ranks with the same KV head": (found, [4, 2, 2, 1, 1])}


def settings_are_listed() -> dict[str, Any]:
    """The lists of settings match this version of SGLang."""
    names = {name for name in ServerArgs.__struct_fields__ if not name.startswith("_")}
    special = FINGERPRINTED | REFUSED.keys()
    return {
        "arguments in no list": (sorted(names - KNOWN - special), []),
        "listed arguments that do not exist": (sorted(special - names), []),
        "variables that do not exist": ([it for it in VARIABLES if not hasattr(envs, it)], []),
    }


def main() -> None:
    """Runs every check."""
    asked = json.loads(sys.stdin.readline())
    with tempfile.TemporaryDirectory() as folder:
        torch.distributed.init_process_group(
            "gloo", init_method=f"file://{folder}/group", rank=0, world_size=1
        )
        world = torch.distributed.group.WORLD
        group = SimpleNamespace(cpu_group=world, world_size=1, rank_in_group=0)
        checks = {"a late attach is refused": (late_attach_is_refused(asked), True)}
        with get_parallel().override(tp_group=group):
            checks |= updates(asked) | settings_are_read() | settings_are_listed()
        checks |= replicas_are_found()
        torch.distributed.destroy_process_group()
    sys.stdout.write(RESULT + json.dumps(checks) + "\n")


if __name__ == "__main__":
    main()
