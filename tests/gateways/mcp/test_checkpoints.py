"""The tools checkpoint and undo."""

import re

from holdfast import Volume
from holdfast_gateways.mcp import checkpoints
from holdfast_kvstore.objects.limits import CHECKPOINTS_MAX
from tests.support.volumes.limited_keys import limited  # noqa: F401


def put(agent, text):
    return agent.write(path="a.txt", content=text, overwrite=True)


def undone(agent, volume, **arguments):
    agent.undo(**arguments)
    return volume.get("a.txt").decode()


def test_undo_steps_back_and_can_be_undone(attach, clone, limited):  # noqa: F811
    key = limited(volumes=[clone.name])
    agent = attach(clone.name, key)
    assert "nothing to undo" in agent.refused("undo")
    for text in ("two", "three"):
        put(agent, text)
        assert agent.checkpoint(label=f"has {text}!").endswith(f"-has-{text}.")
    put(agent, "four")
    redo = re.search(r"undo to (\S+)\.", agent.undo())[1]
    assert clone.get("a.txt") == b"three"
    assert undone(agent, clone) == "two"
    put(agent, "five")
    agent.checkpoint()
    agent = attach(clone.name, key)
    assert [undone(agent, clone) for _ in range(2)] == ["two", "one\n"]
    assert "nothing to undo" in agent.refused("undo")
    assert undone(agent, clone, checkpoint=redo) == "four"
    assert undone(agent, clone) == "three"
    assert undone(agent, clone, checkpoint="has two") == "two"
    assert "checkpoint-mcp-1-start" in agent.refused("undo", checkpoint="other")


def test_at_the_limit_the_oldest_checkpoints_but_the_first_go(attach, clone, limited):  # noqa: F811
    agent = attach(clone.name, limited(volumes=[clone.name]))
    for number in range(CHECKPOINTS_MAX + 2):
        put(agent, str(number))
        agent.checkpoint(label=f"n{number}")
    assert len(clone.snapshots()) == CHECKPOINTS_MAX
    assert undone(agent, clone, checkpoint="n3") == "3"
    assert undone(agent, clone) == "one\n"


def test_undo_never_discards_the_work_of_others_in_a_shared_volume(attach, volume):
    volume.put("a.txt", b"one")
    volume.snapshot("checkpoint-1000")
    agent = attach(volume.name)
    put(agent, "two")
    agent.write(path="d/e/f", content="f")
    agent.edit(path="d/e/f", old_string="f", new_string="g")
    agent.move(source="d/e", destination="h/i")
    agent.checkpoint()
    agent.delete(path="h", recursive=True)
    assert [undone(agent, volume) for _ in range(2)] == ["two", "one"]
    put(agent, "three")
    volume.put("theirs", b"work")
    count = len(volume.snapshots())
    assert "another writer" in agent.refused("undo")
    assert len(volume.snapshots()) == count
    later = attach(volume.name)
    put(later, "four")
    assert undone(later, volume) == "three" and volume.get("theirs") == b"work"


def test_two_servers_of_one_volume_do_not_undo_each_other(attach, volume):
    first, second = attach(volume.name), attach(volume.name)
    put(first, "first")
    second.write(path="b.txt", content="second")
    assert "another writer" in first.refused("undo")
    assert undone(second, volume) == "first"


def test_undo_in_a_clone_names_the_work_of_others(attach, clone, monkeypatch):
    agent = attach(clone.name)
    put(agent, "two")
    clone.put("theirs", b"work")
    text = agent.undo()
    assert "undone 1 change(s) of other sessions" in text and not clone.exists("theirs")
    rollback = Volume.rollback
    saved = re.search(r"undo to (\S+)\.", text)[1]
    with monkeypatch.context() as patch:
        patch.setattr(
            Volume, "rollback", lambda *it, **more: (clone.put("late", b""), rollback(*it, **more))
        )
        assert "has changed" in agent.refused("undo", checkpoint=saved) and clone.exists("late")
    agent.undo(checkpoint=saved)
    assert clone.get("theirs") == b"work"


def test_undo_stops_at_a_merge(attach, volume, clone):
    agent = attach(clone.name)
    put(agent, "merged")
    agent.merge()
    put(agent, "later")
    assert undone(agent, clone) == "merged"
    assert "since the last merge" in agent.refused("undo")
    agent.merge()
    assert volume.get("a.txt") == b"merged"


def test_the_first_undo_of_a_session_keeps_what_came_before_it(attach, clone):
    put(attach(clone.name), "earlier")
    clone.put("theirs", b"")
    agent = attach(clone.name)
    put(agent, "later")
    assert undone(agent, clone) == "earlier" and clone.exists("theirs")


def test_repeated_undo_does_not_use_up_the_history(attach, clone, monkeypatch):
    monkeypatch.setattr(checkpoints, "CHECKPOINTS_MAX", 10)
    agent = attach(clone.name)
    for number in range(9):
        put(agent, str(number))
        agent.checkpoint(label=f"v1.{number}")
    assert [undone(agent, clone) for _ in range(6)] == list("765432")
    assert undone(agent, clone, checkpoint="v1.8") == "8"


def test_a_key_that_cannot_take_checkpoints_still_writes(attach, volume, limited):  # noqa: F811
    agent = attach(volume.name, limited(volumes=[volume.name]))
    assert "cannot be undone" in put(agent, "one")
    assert put(agent, "two") == "Replaced a.txt (3 bytes)."
    assert "only the user can grant" in agent.refused("checkpoint")
    assert "no checkpoint" in agent.refused("diff")
