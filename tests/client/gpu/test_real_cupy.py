"""The GPU tests again, with the real CuPy and NVRTC in the place of the imitation."""

import pytest

from tests.support.cuda.real_cupy import LIMIT_S, run_gpu_tests

pytestmark = [pytest.mark.programs, pytest.mark.process, pytest.mark.slow]


@pytest.mark.timeout(LIMIT_S + 30)
def test_the_gpu_tests_pass_with_only_the_extra_installed():
    done = run_gpu_tests("python@cuda13")
    assert done.returncode == 0, done.stdout + done.stderr
