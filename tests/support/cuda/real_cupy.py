"""Runs the GPU tests in an environment that has the real CuPy."""

import subprocess
from pathlib import Path

from ops import programs

LIMIT_S = 900
_ROOT = Path(__file__).parents[3]
_TESTS = ("tests/client/gpu", "tests/engines/vllm/gpu")


def run_gpu_tests(python: str) -> subprocess.CompletedProcess[str]:
    """python: the name of an environment in ops/programs.py."""
    path = programs.find(python)
    subprocess.run([path, "-c", "import cupy"], check=True, timeout=LIMIT_S)
    command = (path, "-m", "pytest", "-q", "--tb=short", "-m", "not programs", *_TESTS)
    return subprocess.run(
        command, cwd=_ROOT, capture_output=True, text=True, timeout=LIMIT_S, check=False
    )
