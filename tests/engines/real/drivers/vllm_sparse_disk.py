"""vLLM's weight transfer `sparse_disk` updates a model from a volume three times.

It runs on the sources of a newer vLLM, which have no kernels: the trainer's side, the worker's
side and the model are real, and no engine serves. Responds with what was seen and expected.
"""

from __future__ import annotations

import json
import os
import sys
import tempfile
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import torch
from safetensors.torch import load_file, save_file
from vllm import EngineArgs
from vllm.config import set_current_vllm_config
from vllm.distributed import init_distributed_environment, initialize_model_parallel
from vllm.distributed.weight_transfer import WeightTransferEngineFactory
from vllm.distributed.weight_transfer.factory import WeightTransferTrainerFactory
from vllm.distributed.weight_transfer.sparse_disk_engine import SparseDiskTrainerInitInfo
from vllm.distributed.weight_transfer.sparse_nccl_engine import SparseWeightPatch
from vllm.model_executor.model_loader import get_model
from vllm.platforms import current_platform

from holdfast.engines._identity.tensor_digest import model_digest

RESULT = "HOLDFAST_RESULT "


def config_of(arguments: dict[str, Any], model: str) -> Any:
    named = {**arguments, "model": model, "weight_transfer_config": {"backend": "sparse_disk"}}
    # The platform's check demands CPU kernels that newer sources lack.
    with mock.patch.object(type(current_platform), "check_and_update_config"):
        return EngineArgs(**named).create_engine_config()


def client_of(engine: Any) -> Any:
    """Makes the calls that vLLM's worker makes for a trainer."""
    return SimpleNamespace(
        init_weight_transfer_engine=lambda info: engine.init_transfer_engine(
            engine.parse_init_info(info)
        ),
        start_weight_update=engine.start_weight_update,
        update_weights=engine.update_weights,
        finish_weight_update=engine.finish_weight_update,
    )


def changes(old: dict[str, Any], new: dict[str, Any]) -> Any:
    for name, tensor in new.items():
        indices = (tensor != old[name]).flatten().nonzero().flatten()
        yield SparseWeightPatch(name, indices, tensor.flatten()[indices], tuple(tensor.shape))


def updates(request: dict[str, Any], config: Any) -> dict[str, Any]:
    def digest_of_folder() -> str:
        local = config_of(request["arguments"], request["folder"])
        with set_current_vllm_config(local):
            return model_digest(get_model(vllm_config=local))

    model = get_model(vllm_config=config)
    engine = WeightTransferEngineFactory.create_engine(
        config.weight_transfer_config, config, torch.device("cpu"), model
    )
    trainer = WeightTransferTrainerFactory.trainer_init(
        SparseDiskTrainerInitInfo(rank=0, patch_dir=request["patch_dir"]), client=client_of(engine)
    )
    file = Path(request["folder"], "model.safetensors")
    old = {name: tensor.clone() for name, tensor in load_file(file).items()}
    checks: dict[str, Any] = {"load format": (config.load_config.load_format, "holdfast")}
    digests = {model_digest(model)}
    torch.manual_seed(0)
    for version in (1, 2, 3):
        new = {name: it + 0.1 * (torch.rand_like(it) < 0.01) for name, it in old.items()}
        trainer.publish(changes(old, new))
        trainer.send_weights()
        save_file(old := new, file)
        digests.add(digest := model_digest(model))
        checks[f"version {version} equals its checkpoint"] = digest, digest_of_folder()
    return {**checks, "versions that differ": (len(digests), 4)}


def main() -> None:
    told = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    request = json.loads(sys.stdin.readline())
    config = config_of(request["arguments"], "holdfast://models@v0/policy")
    torch.accelerator.synchronize = lambda *_: None  # PyPI's torch would look for a GPU.
    with tempfile.TemporaryDirectory() as folder, set_current_vllm_config(config):
        init_distributed_environment(1, 0, f"file://{folder}/group", 0, "gloo")
        initialize_model_parallel()
        print(RESULT + json.dumps(updates(request, config)), file=told, flush=True)


if __name__ == "__main__":
    main()
