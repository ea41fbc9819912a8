"""The walk-through of the guide, as it is printed."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from ops.programs import find
from tests.support.fuse.mounts import GIT, WAIT_S, force_unmount
from tests.support.source_files import ROOT

pytestmark = [pytest.mark.process, pytest.mark.full]
GUIDE = ROOT / "docs/guides/mount.md"


def test_from_s3_to_git_to_a_second_agent(tmp_path):
    script = re.search(r"```sh\n(.*?)```", GUIDE.read_text(), re.DOTALL)[1]
    script = script.replace("holdfast up ", "holdfast up --arena 32 --data data ")
    programs = [str(Path(sys.executable).parent), str(find("aws").parent), os.defpath]
    variables = {
        **GIT,
        "PATH": os.pathsep.join(programs),
        "HOME": str(tmp_path),
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    options = {"cwd": tmp_path, "env": variables, "timeout": 2 * WAIT_S}
    try:
        said = subprocess.check_output(["sh", "-ec", script], text=True, **options)
    finally:
        for name in ("agent-1", "agent-2"):
            force_unmount(tmp_path / name)
        subprocess.run(["sh", "-c", "holdfast down"], capture_output=True, **options)
    assert "Fix the parser.\nDone.\nFix the parser.\n" in said
