"""The tutorial for vLLM, typed as it is printed."""

import os
import re
import sys
from pathlib import Path

from tests.engines.real.row import Case
from tests.engines.real.verdict import Verdict
from tests.support.tutorials import follow


def tutorial(bed):
    """The page's output includes the tokens that were loaded. Times are reported, not compared."""
    directory = bed.directory / "tutorial"
    directory.mkdir()
    folders = [Path(sys.executable).parent, os.defpath, bed.python("vllm").parent]
    variables = {"PATH": os.pathsep.join(map(str, folders))}
    printed = follow("kv-cache.md", directory, r"[\d.]+ s\b|[0-9a-f]{12,}", variables)
    verdict = Verdict("the tutorial: a restarted server loads the prompt's blocks")
    verdict.saw(f"first tokens after {', '.join(re.findall(r'after ([0-9.]+ s)', printed))}")
    yield verdict.row()


CASES = [Case("vllm-tutorial", "vllm", tutorial)]
