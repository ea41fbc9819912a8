"""The Rust code of the benchmarks, which is no part of the wheel.

The first use of a name compiles it, so importing a benchmark takes no compiler.
"""

from __future__ import annotations

import functools
import importlib.util
import os
import subprocess
from types import ModuleType

from bench.examples import CARGO_OPTIONS, ROOT, TIMEOUT_S


def __getattr__(name: str) -> object:
    if name.startswith("_"):  # Tools probe modules for such names.
        raise AttributeError(name)
    return getattr(_extension(), name)


@functools.cache
def _extension() -> ModuleType:
    target = ROOT / "native/target"
    subprocess.run(
        ["cargo", "build", *CARGO_OPTIONS, "--target-dir", target, "-p", "holdfast-bench-binding"],
        env=os.environ | {"PYO3_BUILD_EXTENSION_MODULE": "1", "PYO3_NO_PYTHON": "1"},
        check=True,
        timeout=TIMEOUT_S,
    )
    path = target / "release/libbench_native.so"
    spec = importlib.util.spec_from_file_location("bench_native", path)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module
