"""The tutorials, typed as they are printed. The one for vLLM is a case of `make test-engines`."""

import pytest

from tests.support.fuse.mounts import force_unmount
from tests.support.privileges import require_fuse
from tests.support.tutorials import follow

pytestmark = [pytest.mark.process, pytest.mark.full]


def test_a_workspace_for_an_agent(tmp_path):
    require_fuse()
    try:
        follow("agent-workspace.md", tmp_path, varying=r"HF[A-Z0-9]{18}|(?<=--reviewed )\S+")
    finally:
        force_unmount(tmp_path / "workspace")


def test_from_events_to_a_table_and_a_search(tmp_path):
    follow("events-to-search.md", tmp_path, varying=r"[\d.]+ (s|KiB|B)\b")
