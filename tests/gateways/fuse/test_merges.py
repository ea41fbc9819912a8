"""Merges between volumes that are mounted."""

import pytest

from tests.support.fuse.mounts import Mount

pytestmark = [pytest.mark.process, pytest.mark.full]


def test_a_merge_has_what_write_back_mounts_hold_and_mounts_see_it(flash_cluster, volume, tmp_path):
    volume.batch.put({"work/edited": b"old", "work/lib/kept": b"kept"})
    clone = volume.clone(f"{volume.name}-clone")
    with (
        Mount(flash_cluster, volume.name, tmp_path / "origin", "--write-back") as origin,
        Mount(flash_cluster, clone.name, tmp_path / "clone", "--write-back") as agent,
    ):
        assert (origin / "work/edited").read_bytes() == b"old"
        for number in range(50):
            (agent / f"work/new-{number}").write_bytes(b"new")
            (origin / f"work/lib/own-{number}").write_bytes(b"own")
        (agent / "work/edited").write_bytes(b"edited")
        (agent / "work/lib").rename(agent / "work/src")
        assert clone.merge().changes == 52
        assert (origin / "work/edited").read_bytes() == b"edited"
        assert len(list((origin / "work/src").iterdir())) == 51
        assert not (origin / "work/lib").exists()
