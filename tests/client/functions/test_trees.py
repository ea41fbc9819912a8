"""The order of a tree's events against those of its files."""

from tests.support.client.function_sources import HEADER, wait_done
from tests.support.client.workers import trigger_state, until

SOURCE = """
@holdfast.function(volume={name!r}, name={name!r}, kinds=["put", "delete"], concurrency=2)
def f(event, context):
    note(event.kind, event.path)
"""


def test_a_trees_delete_comes_after_its_files_and_before_their_successors(
    library, name, volume, gateway, workers
):
    files = [f"tree/{number}" for number in range(20)]
    workers.path.write_text(HEADER + SOURCE.format(name=name))
    first = workers.start()
    first.terminate()
    first.wait(60)
    # Without a worker, all these events wait, so a worker could take them in any order.
    volume.batch.put([(path, b"old") for path in files])
    volume.delete("tree/", recursive=True)
    volume.batch.put([(path, b"new") for path in files])
    volume.snapshot("s")
    volume.rename("tree/", "moved/")
    volume.put("tree/0", b"last")
    until("the first events", lambda: trigger_state(library, f"fn.{name}").events >= len(files))
    workers.start()
    assert wait_done(library, name).failures == 0
    calls, puts = workers.calls(), sorted(["put", path] for path in files)
    assert sorted(calls[:20]) == sorted(calls[21:41]) == puts
    assert calls[20] == calls[41] == ["delete", "tree/"]
    assert sorted(it for _, it in calls[42:]) == sorted(
        ["tree/0", *(it.replace("tree", "moved") for it in files)]
    )

    volume.rollback("s")
    state = wait_done(library, name)
    assert state.failures == 1 and "deleted without events" in state.last_error
    assert sorted(workers.calls()[len(calls) :]) == puts
