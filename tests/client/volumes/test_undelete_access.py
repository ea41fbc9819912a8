"""What an undelete brings back, and what it must not open up."""

import pytest

import holdfast
from tests.support.volumes.limited_keys import limited

__all__ = ["limited"]


@pytest.mark.parametrize("how", ["tree", "parent", "one by one"])
def test_a_link_keeps_the_limit_of_its_moved_directory(volume, limited, how):
    volume.objects.configure(versioning="enabled")
    volume.put("hr/pay", b"secret")
    volume.symlink("../../../hr/pay", "a/x/y/d/sub/link")
    agent = limited(prefixes=["a/"]).volume(volume.name)
    agent.rename("a/x/y/d", "a/d")
    paths = {"tree": ["a/d"], "parent": ["a"], "one by one": ["a/d/sub/link"]}[how]
    volume.batch.delete(paths, recursive=True)
    volume.undelete("a")
    with pytest.raises(holdfast.PermissionDenied):
        volume.get("a/d/sub/link")


def test_directories_that_were_removed_one_by_one_come_back(volume):
    volume.objects.configure(versioning="enabled")
    volume.mkdir("t/empty", mode=0o711)
    volume.mkdir("t/full", mode=0o700)
    volume.put("t/full/file", b"x")
    before = {it.path: it.mode for it in volume.list(recursive=True)}
    volume.batch.delete(["t/full/file", "t/full", "t/empty"])
    volume.undelete("t", since=0)
    assert {it.path: it.mode for it in volume.list(recursive=True)} == before


def test_a_key_that_only_creates_cannot_hide_a_directory_by_undeleting(volume, limited):
    volume.objects.configure(versioning="enabled")
    volume.put("p", b"file")
    volume.delete("p")
    volume.put("p/q", b"x")
    with pytest.raises(holdfast.PermissionDenied):
        limited(actions=["list", "create"]).volume(volume.name).undelete("p")
    assert volume.stat("p").is_dir
