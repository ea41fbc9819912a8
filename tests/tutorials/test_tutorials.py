"""The tutorials, typed as they are printed. The one for vLLM is a case of `make test-engines`."""

from contextlib import closing

import pytest

from tests.support.fuse.mounts import force_unmount
from tests.support.privileges import require_fuse
from tests.support.tutorials import Shell, follow

pytestmark = [pytest.mark.process, pytest.mark.full]


def test_a_workspace_for_an_agent(tmp_path):
    require_fuse()
    try:
        follow("agent-workspace.md", tmp_path, varying=r"HF[A-Z0-9]{18}|(?<=--reviewed )\S+")
    finally:
        force_unmount(tmp_path / "workspace")


def test_from_events_to_a_table_and_a_search(tmp_path):
    follow("events-to-search.md", tmp_path, varying=r"[\d.]+ (s|KiB|B)\b")


def test_on_a_terminal_a_copy_of_standard_input_counts_as_a_file(tmp_path):
    with closing(Shell(tmp_path, {"TERM": "xterm"})) as shell:
        assert shell.run("holdfast up --detach --arena 32 && holdfast volume create shop\n")[0] == 0
        status, output = shell.run("echo tea | holdfast cp - holdfast://shop/README.md\n")
    assert status == 0 and "1 file, 4 B" in output
