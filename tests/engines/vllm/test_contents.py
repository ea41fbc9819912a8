"""Runs the checks in contents/ with each supported vLLM, which needs a process of its own."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from ops.engines.vllm_sources import TESTED
from tests.support.rounds import full_only, rounds

pytestmark = pytest.mark.programs
ROOT = Path(__file__).parents[3]
LIMIT_S = rounds(900, 7200)


@pytest.mark.process
@pytest.mark.slow
@pytest.mark.timeout(LIMIT_S + 30)
@pytest.mark.parametrize("version", [*map(full_only, TESTED[:-1]), TESTED[-1]])
def test_loaded_kv_is_right(version):
    command = (
        *(sys.executable, "-m", "pytest", "-q", "--tb=short", f"--timeout={LIMIT_S}"),
        *("-p", "tests.engines.vllm.contents.without_torch", "-o", "python_files=check_*.py"),
        *("-o", "faulthandler_timeout=0", "tests/engines/vllm/contents"),
    )
    environment = {**os.environ, "HOLDFAST_VLLM_VERSION": version}
    done = subprocess.run(
        command,
        cwd=ROOT,
        env=environment,
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
