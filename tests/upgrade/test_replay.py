"""An old Raft log gives the results and the state that it gave under the release that wrote it."""

import pytest

from tests.support.source_files import ROOT
from tests.upgrade.replay import replay

GOLDEN = ROOT / "tests" / "golden"
ARCHIVES = sorted(it.name.removesuffix(".tar.xz") for it in GOLDEN.glob("*.tar.xz"))


@pytest.mark.parametrize("name", ARCHIVES)
def test_every_command_gives_its_recorded_result(name):
    recorded = (GOLDEN / "replays" / f"{name}.txt").read_text().splitlines()
    assert list(replay(GOLDEN / f"{name}.tar.xz")) == recorded
