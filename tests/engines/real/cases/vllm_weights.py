"""Model weights and checkpoints in volumes."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from safetensors.numpy import load_file, save_file

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.engines.real.bed import Bed
from tests.engines.real.cases.vllm_contract import SOURCES
from tests.engines.real.fleet import ENVIRONMENT
from tests.engines.real.row import Case, Row
from tests.engines.real.tiny_model import make_model, prompt
from tests.engines.real.verdict import Verdict
from tests.engines.real.vllm_engine import Counted, EngineSpec, Prompt, VllmEngine, connector

README_MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
COMMAND_S = 600.0
COUNTED_S = 60.0
PARTS = {
    "loads": "weights from a volume: shards and reloads",
    "refusals": "weights from a volume: errors name their cause",
    "identities": "weights from a volume: versions identify them",
    "dtypes": "weights from a volume: every element type",
    "streamer": "Run:ai's streamer reads weights from the S3 gateway",
    "drafts": "weights from a volume: draft models",
    "workers": "weights from a volume: two workers",
}


@dataclass(frozen=True, slots=True)
class Site:
    """A cluster with the volume `models`, and the environment that leads to it."""

    client: holdfast.Cluster
    environment: Mapping[str, str]

    def run(self, *arguments: object) -> None:
        """Runs a `holdfast` command."""
        command = [sys.executable, "-m", "holdfast", *map(str, arguments)]
        environment = {**os.environ, **self.environment}
        subprocess.run(command, env=environment, check=True, timeout=COMMAND_S)


@contextmanager
def site(bed: Bed) -> Iterator[Site]:
    """The cluster of the other cases has no flash, which volumes need."""
    layout = holdfast.LocalLayout(arena_mib=768, flash_mib=1024, serve=("s3",))
    with holdfast.LocalCluster(layout) as cluster, cluster.connect() as client:
        client.volume("models", create=True)
        key = client.keys.create(volumes=["models"], actions=["read", "list"])
        yield Site(
            client,
            {
                **ENVIRONMENT,
                "HOLDFAST_ADDRESS": cluster.address,
                "HOLDFAST_TENANT": cluster.tenant,
                "HOLDFAST_KEY": f"file:{cluster.directory / 'tenant.key'}",
                "VLLM_ASSETS_CACHE": str(bed.directory / "assets"),
                "GLOO_SOCKET_IFNAME": "lo",
                "AWS_ENDPOINT_URL": f"http://{cluster.gateway_address('s3')}",
                "AWS_ACCESS_KEY_ID": key.id,
                "AWS_SECRET_ACCESS_KEY": key.secret,
                "AWS_DEFAULT_REGION": "us-east-1",
                "AWS_EC2_METADATA_DISABLED": "true",
                "RUNAI_STREAMER_S3_USE_VIRTUAL_ADDRESSING": "0",
            },
        )


def readme_example(bed: Bed) -> Iterator[Row]:
    """The README's commands: from the hub's cache, from a volume, and again from a snapshot."""
    download = [bed.python("vllm").parent / "hf", "download", "--quiet", README_MODEL]
    for pattern in ("*.safetensors", "*.json", "*.txt"):
        download += ["--include", pattern]
    cached = subprocess.check_output(download, text=True, timeout=COMMAND_S).strip()
    asked = Prompt(prompt(600, 300))
    with site(bed) as here:
        here.run("cp", "-r", "--dereference", f"{cached}/", "holdfast://models/smollm2")
        here.run("volume", "snapshot", "models", "v1")

        @contextmanager
        def serving(model: str, **arguments: Any) -> Iterator[VllmEngine]:
            small = EngineSpec(Path(), length=512, blocks=64, batched_tokens=512)
            spec = {**small.arguments(), "model": model, "skip_tokenizer_init": False, **arguments}
            spec["kv_transfer_config"] = connector(
                {"load_policy": "always", "lookup_deadline_ms": 5_000}
            )
            server = VllmEngine(
                bed.start("vllm", "vllm_serve", {"spec": spec}, here.environment), small
            )
            try:
                yield server
            finally:
                server.close()

        def stored_blocks() -> int:
            spaces = here.client.describe_spaces(usage=True)
            kv = [space for space in spaces if not space.holds_slices]
            return sum(space.usage.memory_bytes // space.block_bytes for space in kv)

        with serving(README_MODEL) as server:
            references = server.generate([asked])
        same = Verdict("the README's example with its weights in a volume")
        before = stored_blocks()
        with serving("holdfast://models/smollm2", load_format="holdfast") as server:
            same.outputs(server.generate([asked]), references)
            wait_for("its blocks", lambda: stored_blocks() >= before + asked.blocks, COUNTED_S)
        same.holds("a progress bar", "smollm2/: 100%" in server.driven.log.read_text())
        yield same.row()
        shared = Verdict("an engine that serves a snapshot of it loads its KV")
        with serving("holdfast://models@v1/smollm2", load_format="holdfast") as server:
            counted = Counted(server)
            shared.outputs(server.generate([asked]), references)
            wait_for("the endpoint's count", lambda: counted.external_hits() > 0, COUNTED_S)
            shared.hits_of(counted, asked.hit_tokens)
        yield shared.row()


def loader(bed: Bed) -> Iterator[Row]:
    """Engines give the tokens of those that read the same files from a folder."""
    folders = {
        "first": _sharded(make_model(bed.directory / "first", seed=61)),
        "second": make_model(bed.directory / "second", seed=62),
        "draft": make_model(bed.directory / "draft", seed=63, layers=1),
    }
    with site(bed) as here:
        here.run("cp", "-r", *folders.values(), "holdfast://models/")
        here.run("volume", "snapshot", "models", "fixed")
        request = {
            "arguments": EngineSpec(
                Path(), prefix_caching=False, length=256, blocks=64
            ).arguments(),
            "folders": {name: str(folder) for name, folder in folders.items()},
            "prompt": prompt(601, 50),
            "parts": list(PARTS),
        }
        driven = bed.start("vllm", "vllm_weights", request, here.environment)
        for name in PARTS.values():
            verdict = Verdict(name)
            verdict.all_equal(driven.next_result(COMMAND_S))
            yield verdict.row()
        driven.close()
        here.client.delete_volume("changing", force=True)
        newest = max(SOURCES.glob("0.*"))
        request["parts"] = ["without_kernels"]
        environment = {**here.environment, "PYTHONPATH": str(newest)}
        verdict = Verdict(f"weights from a volume: the sources of vLLM {newest.name}")
        verdict.all_equal(bed.drive("vllm", "vllm_weights", request, env=environment))
        yield verdict.row()


def sparse_updates(bed: Bed) -> Iterator[Row]:
    """The guide's loop: a model from a snapshot, and patches that pass through a mount."""
    folder, mount = make_model(bed.directory / "policy", seed=64), bed.directory / "patches"
    mount.mkdir()
    newest = max(SOURCES.glob("0.*"))
    with site(bed) as here:
        here.run("cp", "-r", folder, "holdfast://models/")
        here.run("volume", "snapshot", "models", "v0")
        request = {
            "arguments": EngineSpec(Path(), length=256, blocks=64).arguments(),
            "folder": str(folder),
            "patch_dir": str(mount),
        }
        verdict = Verdict(f"three updates by sparse_disk, on the sources of vLLM {newest.name}")
        here.run("mount", "holdfast://patches", mount, "--create")
        try:
            environment = {**here.environment, "PYTHONPATH": str(newest)}
            verdict.all_equal(
                bed.drive("vllm", "vllm_sparse_disk", request, timeout_s=COMMAND_S, env=environment)
            )
        finally:
            here.run("umount", mount)
        yield verdict.row()


def distributed_checkpoint(bed: Bed) -> Iterator[Row]:
    with site(bed) as here:
        request = {"rendezvous": str(bed.directory / "rendezvous")}
        verdict = Verdict("two processes save and load a distributed checkpoint")
        verdict.all_equal(bed.drive("vllm", "torch_checkpoint", request, env=here.environment))
        yield verdict.row()


def _sharded(folder: Path) -> Path:
    """Splits a model into three shards, and adds a file of other weights that the index omits."""
    tensors = load_file(folder / "model.safetensors")
    (folder / "model.safetensors").unlink()
    shards = {name: f"model-{number % 3}.safetensors" for number, name in enumerate(tensors)}
    for shard in set(shards.values()):
        save_file(
            {name: tensors[name] for name in tensors if shards[name] == shard}, folder / shard
        )
    (folder / "model.safetensors.index.json").write_text(json.dumps({"weight_map": shards}))
    save_file({"lm_head.weight": -tensors["lm_head.weight"]}, folder / "unlisted.safetensors")
    return folder


CASES = [
    Case("vllm-weights-readme", "vllm", readme_example),
    Case("vllm-weights", "vllm", loader),
    Case("vllm-sparse-disk", "vllm", sparse_updates),
    Case("torch-checkpoint", "vllm", distributed_checkpoint),
]
