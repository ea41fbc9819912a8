"""The connector against vLLM's real scheduler, of the installed version and of newer sources."""

from __future__ import annotations

from collections.abc import Iterator

from holdfast.engines._core.versions import VLLM, release_of
from tests.engines.real.bed import ROOT, Bed
from tests.engines.real.row import Case, Row
from tests.engines.real.verdict import Verdict

SOURCES = ROOT / "build" / "engines" / "vllm-sources"
"""Filled by ops/engines/vllm_sources.py."""


def contract(bed: Bed) -> Iterator[Row]:
    """One row for each version, and one that says whether both ends of the range were tested."""
    versions = []
    newer = [each for each in SOURCES.glob("*") if release_of(each.name)[:2] != VLLM.oldest]
    for number, path in enumerate([[], *([each] for each in sorted(newer))]):
        request = {"model": str(bed.fleet.full), "kv": {**bed.reach, "space": f"contract{number}"}}
        environment = {"PYTHONPATH": ":".join(map(str, [*path, ROOT]))}
        result = bed.drive("vllm", "vllm_contract", request, env=environment)
        verdict = Verdict(f"vllm {result['version']}: contract")
        verdict.all_equal(result["checks"])
        versions.append(result["version"])
        yield verdict.row()
    bounds = {".".join(map(str, bound)) for bound in (VLLM.oldest, VLLM.newest)}
    missing = bounds - {".".join(version.split(".")[:2]) for version in versions}
    ends = Verdict("vllm: the oldest and the newest version were tested")
    ends.equal("not fetched by ops/engines/vllm_sources.py", sorted(missing), [])
    yield ends.row()


CASES = [Case("vllm-contract", "vllm", contract)]
