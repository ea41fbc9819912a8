"""The real CuPy, PyTorch and vLLM's GPU build, on the simulated CUDA."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator

from ops.programs import PROGRAMS
from tests.engines.real.bed import ROOT, Bed
from tests.engines.real.row import Case, Row
from tests.engines.real.served_models.catalog import CATALOG
from tests.engines.real.verdict import Verdict
from tests.support.cuda.real_cupy import run_gpu_tests

PAGE = ROOT / "docs" / "reference" / "engines.md"
_HEADER = """| Model | Kind | Tested with | Tokens of a hit | Largest block | Spaces |
|---|---|---|---|---|---|
"""
_PATIENT = {"load_deadline_ms": 60_000, "save_deadline_ms": 60_000, "load_policy": "always"}
_PREFIX = "served"
_OFFLINE = {"VLLM_HAS_FLASHINFER_CUBIN": "1"}
"""Without it, vLLM tries to reach NVIDIA's server of kernels."""


def cupy_releases(_: Bed) -> Iterator[Row]:
    """The GPU tests with the oldest and the newest CuPy of each extra."""
    for name, (group, source) in PROGRAMS.items():
        if group == "engines":
            done = run_gpu_tests(name)
            detail = done.stdout[-2000:] if done.returncode else done.stdout.splitlines()[-1]
            yield Row(f"simulated CUDA: {source.pin}", done.returncode == 0, detail=detail)


def pytorch(bed: Bed) -> Iterator[Row]:
    """With each of PyTorch's ways to get memory."""
    reach = {name: bed.reach[name] for name in ("address", "tenant", "key")}
    for is_expandable in (False, True):
        environment = {
            "PYTORCH_CUDA_ALLOC_CONF": f"expandable_segments:{is_expandable}",
            "TORCH_CUDA_EXPANDABLE_SEGMENTS_IPC": "0",  # It needs NVML, which the simulation lacks.
        }
        result = bed.drive("vllm-cuda", "torch_gpu", reach, env=environment)
        verdict = Verdict(f"simulated CUDA: PyTorch, expandable_segments:{is_expandable}")
        verdict.equal("expandable segments", result["is_expandable"], is_expandable)
        verdict.all_equal(result["checks"])
        yield verdict.row()


def served_models(bed: Bed) -> Iterator[Row]:
    """One row for each model, and one for the manual's table. HOLDFAST_UPDATE=1 writes that."""
    settings = {**bed.reach, **_PATIENT, "space": _PREFIX, "staging_bytes": 128 << 20}
    request = {"kv": settings, "names": [model.name for model in CATALOG]}
    driven, table = bed.start("vllm-cuda", "vllm_served_models", request, _OFFLINE), _HEADER
    for model in CATALOG:
        result, verdict = driven.next_result(), Verdict(f"simulated CUDA: {model.name}")
        verdict.equal("refused", result.get("refused"), None)
        if "refused" not in result:
            verdict.equal("tokens loaded by the first request", result["loaded"][0], 0)
            verdict.hits(result["loaded"][1], result["tokens"])
            if result["loaded"][1] != result["tokens"]:
                verdict.saw(f"counted {result['counted']}")
            verdict.equal("wrong pages", result["wrong"], [])
            verdict.holds("pages were compared", result["checked_bytes"] > 0)
            verdict.saw(f"{_mib(result['checked_bytes'])} compared")
            sizes = result["hit_tokens"], _mib(result["block_bytes"]), result["spaces"]
            table += "| {} | {} | {} | {:,} | {} | {} |\n".format(
                model.name, model.kind, model.flags, *sizes
            )
        yield verdict.row()
    driven.close()
    with bed.cluster.connect() as cluster:  # They fill the cluster, which later cases share.
        for name in cluster.spaces():
            if name.startswith(_PREFIX):
                cluster.delete_space(name)
    page = re.sub(re.escape(_HEADER) + r"(\|.*\n)*", table, PAGE.read_text())
    if os.environ.get("HOLDFAST_UPDATE") == "1":
        PAGE.write_text(page)
    verdict = Verdict("the manual's table of models")
    verdict.holds("it is current (HOLDFAST_UPDATE=1 writes it)", table in PAGE.read_text())
    yield verdict.row()


def _mib(nbytes: int) -> str:
    return f"{nbytes / 2**20:.1f} MiB"


CASES = [
    Case("cupy-releases", "vllm-cuda", cupy_releases),
    Case("pytorch-gpu", "vllm-cuda", pytorch),
    Case("served-models", "vllm-cuda", served_models),
]
