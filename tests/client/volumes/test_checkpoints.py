"""A clone's own key takes checkpoints without `manage`, and touches no other snapshot."""

import pytest

import holdfast
from holdfast_kvstore.objects.limits import CHECKPOINTS_MAX
from tests.support.volumes.limited_keys import denied, limited

__all__ = ["limited"]


def test_a_key_undoes_its_own_steps_only(volume, volume_name, limited):
    clone = volume.clone(volume_name(), quota_files=50)
    clone.snapshot("checkpoint-owner")
    agent = limited(volumes=[clone.name])
    mine = agent.volume(clone.name)
    mine.put("a", b"one")
    mine.snapshot("checkpoint-1")
    mine.put("a", b"two")
    clone.update(quota_files=5)
    mine.rollback("checkpoint-1")
    assert mine.get("a") == b"one" and clone.info().quota_files == 5
    assert [it.is_checkpoint for it in mine.snapshots()] == [False, True]
    denied(
        lambda: mine.snapshot("monday"),
        lambda: mine.rollback("checkpoint-owner"),
        lambda: mine.delete_snapshot("checkpoint-owner"),
        lambda: mine.update(quota_files=1),
        lambda: agent.delete_volume(clone.name, force=True),
    )
    mine.delete_snapshot("checkpoint-1")
    assert len(clone.snapshots()) == 1


def test_checkpoints_need_all_of_a_clone(volume, volume_name, limited):
    clone = volume.clone(volume_name())
    limited(volumes=[clone.name]).volume(clone.name).snapshot("checkpoint-1")
    for name, scope in (
        (volume.name, {}),
        (clone.name, {"prefixes": ["team/"]}),
        (clone.name, {"actions": ["read", "list", "write"]}),
        (clone.name, {"actions": ["read", "list", "write", "delete-current"]}),
        (clone.name, {"actions": ["list", "write", "delete"]}),
    ):
        mine = limited(volumes=[name], **scope).volume(name)
        denied(
            lambda mine=mine: mine.snapshot("checkpoint-2"),
            lambda mine=mine: mine.rollback("checkpoint-1"),
            lambda mine=mine: mine.delete_snapshot("checkpoint-1"),
        )


def test_checkpoints_leave_room_for_the_owner(volume, volume_name, limited):
    clone = volume.clone(volume_name())
    mine = limited(volumes=[clone.name]).volume(clone.name)
    for number in range(CHECKPOINTS_MAX):
        mine.snapshot(f"checkpoint-{number}")
    with pytest.raises(holdfast.QuotaExceeded, match="64 checkpoints"):
        mine.snapshot("checkpoint-more")
    clone.snapshot("export")
    mine.delete_snapshot("checkpoint-0")
    mine.snapshot("checkpoint-more")
