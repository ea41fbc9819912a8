"""vLLM engines that read their weights from volumes; responds with what was seen and expected.

The request has the arguments of `vllm.LLM`, the local folders `first`, `second` and `draft` of
three models, a prompt, and the parts to run. The environment names a cluster with an S3 gateway,
whose volume `models` and its snapshot `fixed` have copies of the folders under the same names.
"""

from __future__ import annotations

import contextlib
import gc
import json
import os
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import holdfast

RESULT = "HOLDFAST_RESULT "
FIRST, SECOND, DRAFT = (f"holdfast://models/{name}" for name in ("first", "second", "draft"))
Checks = dict[str, tuple[object, object]]


class Engines:
    """Starts one engine after another in this process."""

    def __init__(self, request: dict[str, Any]) -> None:
        self._arguments = request["arguments"]
        self._prompt = request["prompt"]

    @contextlib.contextmanager
    def running(self, model: str, **arguments: Any) -> Iterator[Any]:
        from vllm import LLM
        from vllm.distributed import cleanup_dist_env_and_memory

        try:
            llm = LLM(**{**self._arguments, "model": model, **arguments})
            yield llm
            llm.llm_engine.engine_core.shutdown()
        finally:
            gc.collect()
            cleanup_dist_env_and_memory()

    def config(self, model: str, **arguments: Any) -> Any:
        from vllm import EngineArgs

        return EngineArgs(**{**self._arguments, "model": model, **arguments}).create_engine_config()

    def tokens_of(self, llm: Any) -> list[int]:
        from vllm import SamplingParams

        parameters = SamplingParams(temperature=0, max_tokens=16, ignore_eos=True, detokenize=False)
        (output,) = llm.generate({"prompt_token_ids": self._prompt}, parameters, use_tqdm=False)
        return list(output.outputs[0].token_ids)

    def tokens(self, model: str, **arguments: Any) -> list[int]:
        with self.running(model, **arguments) as llm:
            return self.tokens_of(llm)


def refusal(cause: str, call: Callable[..., object], *arguments: Any, **named: Any) -> Any:
    """A check that the call fails with an error that names `cause`."""
    try:
        call(*arguments, **named)
    except Exception as error:
        return cause if cause in str(error) else repr(error), cause
    return "no error", cause


def reload(llm: Any, path: str | None = None) -> None:
    llm.collective_rpc("reload_weights", kwargs={"weights_path": path})


def loads(engines: Engines, wanted: dict[str, list[int]], folders: dict[str, str]) -> Checks:
    checks: Checks = {"the models differ": (wanted["first"] != wanted["second"], True)}
    extra = {"transport": "tcp", "read_ahead_bytes": 1 << 20}
    with engines.running(FIRST, load_format="holdfast", model_loader_extra_config=extra) as llm:
        checks["shards with an index"] = engines.tokens_of(llm), wanted["first"]
        checks["reload of a missing model"] = refusal(
            "models/none/", reload, llm, f"{FIRST[:-5]}none"
        )
        checks["after a refused reload"] = engines.tokens_of(llm), wanted["first"]
        for name, path, model in (
            ("reload from another directory", SECOND, "second"),
            ("reload of the same weights", None, "second"),
            ("reload from a local folder", folders["first"], "first"),
        ):
            reload(llm, path)
            checks[name] = engines.tokens_of(llm), wanted[model]
    return checks


def load_as_if_hosts_disagreed(worker: Any) -> Any:
    """The second worker gets the configuration of a host that found another version."""
    from vllm.model_executor.model_loader import get_model

    model = worker.vllm_config.model_config
    if worker.rank == 1:
        model.model_weights = f"{FIRST}#{'0' * 64}"
    return refusal("found different files", get_model, vllm_config=worker.vllm_config)


def identities(engines: Engines) -> Checks:
    """What the KV connector and the tier call the weights."""
    from holdfast.engines._core.settings import CheckpointSettings
    from holdfast.engines.vllm.model.model_info import name_of_weights

    def name(model: str, **arguments: Any) -> str:
        return name_of_weights(engines.config(model, **arguments), CheckpointSettings.of({}))()

    speculative = {"method": "draft_model", "model": DRAFT, "num_speculative_tokens": 2}
    others = {name(FIRST), name(SECOND), name(FIRST, speculative_config=speculative)}
    return {
        "a snapshot has the same name": (name("holdfast://models@fixed/first/"), name(FIRST)),
        "other weights have other names": (len(others), 3),
    }


def bytes_of_a_reload(worker: Any) -> int:
    """Returns how many bytes the worker fetches when it loads its model again."""
    fetched, close = [], holdfast.Cluster.close

    def counted(cluster: holdfast.Cluster) -> None:
        fetched.append(cluster.stats()["bytes_read"])
        close(cluster)

    with mock.patch.object(holdfast.Cluster, "close", counted):
        worker.reload_weights()
    return sum(fetched)


def workers(engines: Engines, wanted: dict[str, list[int]], folders: dict[str, str]) -> Checks:
    size = sum(it.stat().st_size for it in Path(folders["first"]).glob("model-*.safetensors"))
    with engines.running(FIRST, tensor_parallel_size=2) as llm:
        checks: Checks = {"two workers": (engines.tokens_of(llm), wanted["first"])}
        ratio = sum(llm.collective_rpc(bytes_of_a_reload)) / size
        checks[f"they fetch the model once, not {ratio:.2f} times"] = 1 <= ratio <= 1.1, True
        reload(llm, "holdfast://models@fixed/second")
        checks["reload from a snapshot"] = engines.tokens_of(llm), wanted["second"]
        checks["hosts that disagree"] = llm.collective_rpc(load_as_if_hosts_disagreed)[1]
        checks["reload from a volume"] = refusal("take a snapshot", reload, llm, FIRST)
    return checks


def drafts(engines: Engines, wanted: dict[str, list[int]], folders: dict[str, str]) -> Checks:
    import torch
    from safetensors.torch import load_file

    stored = load_file(f"{folders['draft']}/model.safetensors")["model.embed_tokens.weight"]

    def has_draft_weights(worker: Any) -> bool:
        runner = worker.model_runner
        draft = (getattr(runner, "speculator", None) or runner.drafter).model
        return bool(torch.equal(draft.model.embed_tokens.weight, stored))

    checks: Checks = {}
    for name, target, draft in (
        ("both in a volume", FIRST, DRAFT),
        ("the draft in a folder", FIRST, folders["draft"]),
        ("the target in a folder", folders["first"], DRAFT),
    ):
        speculative = {"method": "draft_model", "model": draft, "num_speculative_tokens": 2}
        with engines.running(target, speculative_config=speculative) as llm:
            checks[name] = engines.tokens_of(llm), wanted["first"]
            checks[f"{name}: the draft's weights"] = llm.collective_rpc(has_draft_weights), [True]
    return checks


def refusals(engines: Engines, folders: dict[str, str]) -> Checks:
    from vllm.model_executor.model_loader import get_model_loader

    config = engines.config
    checks: Checks = {
        "a folder": refusal("holdfast://VOLUME", config, folders["first"], load_format="holdfast"),
        "another format": refusal("--load-format holdfast", config, FIRST, load_format="pt"),
        "a folder keeps its format": (config(folders["first"]).load_config.load_format, "auto"),
    }
    unknown = config(FIRST, model_loader_extra_config={"threads": 3}).load_config
    checks["an unknown setting"] = refusal("threads", get_model_loader, unknown)
    with holdfast.connect() as cluster:
        clone = cluster.volume("models").clone("changing")
        before = config("holdfast://changing/second")
        clone.copy("draft/model.safetensors", "second/model.safetensors")
        read = get_model_loader(before.load_config).get_all_weights
        checks["changed since the start"] = refusal("have changed", read, before.model_config, None)
        clone.truncate("second/model.safetensors", 100_000)
        checks["cut short"] = refusal(
            "not a valid safetensors", config, "holdfast://changing/second"
        )
    return checks


def dtypes() -> Checks:
    """Every element type must arrive as the safetensors library returns it."""
    import torch
    from safetensors.torch import save

    from holdfast.engines.vllm.loader.header import DTYPES
    from holdfast.engines.vllm.loader.stored_model import StoredModel
    from holdfast.engines.vllm.loader.tensor_reader import TensorReader, as_torch
    from holdfast.engines.vllm.loader.url import ModelUrl

    def described(tensor: Any) -> list[object]:
        data = tensor.reshape(-1).view(torch.uint8).tolist() if tensor.numel() else []
        return [str(tensor.dtype), list(tensor.shape), data]

    data = torch.arange(48, dtype=torch.uint8).reshape(3, 16) % 2
    tensors = {
        name: data.clone().view(getattr(torch, it.torch_name)) for name, it in DTYPES.items()
    }
    tensors |= {"scalar": torch.tensor(1.5), "empty": torch.empty(0, 3)}
    with holdfast.connect() as cluster:
        cluster.volume("models").put("dtypes/model.safetensors", save(tensors))
        with StoredModel(cluster, ModelUrl("models", "dtypes/")) as model:
            reader = TensorReader(model, ["model.safetensors"])
            read = {info.name: as_torch(info, data) for info, data in reader}
    return {name: (described(read[name]), described(tensor)) for name, tensor in tensors.items()}


def without_kernels(engines: Engines, folders: dict[str, str]) -> Checks:
    """What the sources of a newer vLLM can run: its configuration and the loader."""
    import torch
    from vllm.config import ModelConfig
    from vllm.model_executor.model_loader import get_model_loader
    from vllm.platforms import current_platform

    def tensors(model: str, *, as_own_draft: bool = False) -> dict[str, Any]:
        config = engines.config(model)
        loader, source = get_model_loader(config.load_config), config.model_config
        if as_own_draft:  # The method dspark names its draft by the target's local folder.
            source = ModelConfig(model=source.model, runner="draft", skip_tokenizer_init=True)
        return dict(loader.get_all_weights(source, torch.nn.Module()))

    # The platform's check demands CPU kernels that newer sources lack.
    with mock.patch.object(type(current_platform), "check_and_update_config"):
        read, wanted = tensors(FIRST), tensors(folders["first"])
        differing = [name for name in wanted if not torch.equal(read[name], wanted[name])]
        return {
            "the default loader's names": (sorted(read), sorted(wanted)),
            "tensors that differ": (differing, []),
            "a draft within its target": (
                sorted(tensors(FIRST, as_own_draft=True)),
                sorted(wanted),
            ),
            **identities(engines),
            **refusals(engines, folders),
        }


def streamer(engines: Engines, wanted: dict[str, list[int]]) -> Checks:
    tokens = engines.tokens("s3://models/second", load_format="runai_streamer")
    return {"tokens": (tokens, wanted["second"])}


def main() -> None:
    told = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    request = json.loads(sys.stdin.readline())
    engines, folders = Engines(request), request["folders"]
    if request["parts"] == ["without_kernels"]:
        print(RESULT + json.dumps(without_kernels(engines, folders)), file=told, flush=True)
        return
    wanted = {name: engines.tokens(folders[name]) for name in ("first", "second")}
    parts: dict[str, Callable[[], Checks]] = {
        "loads": lambda: loads(engines, wanted, folders),
        "refusals": lambda: refusals(engines, folders),
        "identities": lambda: identities(engines),
        "dtypes": dtypes,
        "streamer": lambda: streamer(engines, wanted),
        "drafts": lambda: drafts(engines, wanted, folders),
        "workers": lambda: workers(engines, wanted, folders),
    }
    for name in request["parts"]:
        print(RESULT + json.dumps(parts[name]()), file=told, flush=True)


if __name__ == "__main__":
    main()
