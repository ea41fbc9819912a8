"""Functions that take their events in batches, with real workers."""

import re

import pytest

import holdfast
from holdfast import Record
from holdfast._functions.declaration import SPEC_ATTRIBUTE
from holdfast.worker.registration import register
from tests.support.client.function_sources import HEADER, wait_done
from tests.support.client.workers import function_state, until
from tests.support.source_files import ROOT
from tests.support.sql.serving import running_gateway as running_sql_gateway

pytestmark = pytest.mark.process
NOTING = """
def work(events, context):
    values = [it.path or it.value.decode().rstrip(".") for it in events]
    is_bad = not os.path.exists("repaired") and {"raises", "crashes", "hangs"} & {*values}
    note("failed" if is_bad else "done", context.attempt, context.hops, *values)
    if is_bad and "crashes" in values:
        os._exit(3)
    if is_bad and "hangs" in values:
        threading.Event().wait()
    if is_bad:
        raise ValueError("bad input")
"""


def declare(workers, *functions):
    """Writes a function for each set of arguments."""
    marked = [
        f"@holdfast.function(**{arguments!r})" + NOTING.replace("work", f"work{number}")
        for number, arguments in enumerate(functions)
    ]
    workers.path.write_text(HEADER + "\n".join(marked))


def batches(workers, outcome="done"):
    return [call[3:] for call in workers.calls() if call[0] == outcome]


def done(workers):
    return [value for batch in batches(workers) for value in batch]


def produce(topic, values, partition=0, hops=0):
    headers = [("holdfast-hops", b"%d" % hops)] if hops else []
    topic.produce_many(Record(it, headers=headers, partition=partition) for it in values)


def dead_letters(library, name):
    letters = library.topic(f"fn.{name}.dead").read(0)
    return {it.value.decode(): dict(it.headers)["holdfast-error"].decode() for it in letters}


def test_batches_are_bounded_and_a_bad_event_is_singled_out(library, name, gateway, workers):
    topic = library.topic(name)
    limits = {"batch_size": 8, "batch_bytes": 1000, "retries": 1, "backoff": 0.01, "max_hops": 3}
    declare(workers, {"topic": name, "name": name, "batch_wait": 0.2, **limits})
    values = [*"abcdefghij", "raises", *"klmnopq"]
    produce(topic, values)
    produce(topic, ["r" + "." * 400, "s" + "." * 400, "t" + "." * 400, "u" + "." * 2000])
    produce(topic, "vw", hops=2), produce(topic, ["loop"], hops=3), produce(topic, "xy")
    workers.start()
    assert wait_done(library, name).failures == 2
    assert "".join(done(workers)) == "abcdefghijklmnopqrstuvwxy"
    assert batches(workers)[0] == [*"abcdefgh"] and ["u"] in batches(workers)
    assert not any({*"rst"} <= {*batch} for batch in batches(workers))
    failed = [(call[1], len(call[3:])) for call in workers.calls() if call[0] == "failed"]
    assert failed == [("1", 8), ("2", 4), ("3", 2), ("4", 1), ("5", 1)]
    assert workers.calls()[-2:] == [["done", "1", "3", "v", "w"], ["done", "1", "1", "x", "y"]]
    errors = dead_letters(library, name)
    assert errors["raises"] == "ValueError: bad input" and "hop limit" in errors["loop"]


def test_a_batch_spans_partitions_and_a_retry_delays_only_one(
    library, name, volume, gateway, workers
):
    settings = {"batch_size": 12, "batch_wait": 300, "backoff": 300}
    declare(workers, {"volume": name, "name": name, **settings})
    workers.start()
    paths = [f"file-{number}" for number in range(24)]
    volume.batch.put(dict.fromkeys(paths, b""))
    wait_done(library, name)
    assert sorted(done(workers)) == sorted(paths) and [*map(len, batches(workers))] == [12, 12]

    inbox = library.topic(f"fn.{name}")
    produce(inbox, ["raises", "behind"]), produce(inbox, "abcdefghij", partition=1)
    until("the other partition", lambda: function_state(library, name).lag == 2)
    assert "".join(done(workers)[24:]) == "abcdefghij"


@pytest.mark.full
def test_a_crash_and_a_time_out_fail_only_their_events(library, name, gateway, workers):
    declare(workers, {"topic": name, "name": name, "batch_size": 4, "retries": 0, "timeout": 3})
    produce(library.topic(name), ["a", "crashes", "b", "c", "hangs", "d"])
    workers.start()
    assert wait_done(library, name).failures == 2
    errors = dead_letters(library, name)
    assert "status 3" in errors["crashes"] and "time limit" in errors["hangs"]
    (workers.folder / "repaired").touch()
    assert library.functions.replay(name) == 2
    assert wait_done(library, name).failures == 0
    assert done(workers)[:4] == [*"abcd"] and {*done(workers)[4:]} == {"crashes", "hangs"}


@pytest.mark.full
def test_a_successor_gets_the_batch_of_a_killed_worker_and_counts_losses(
    library, name, gateway, workers
):
    topic, arguments = library.topic(name), {"topic": name, "name": name, "batch_size": 3}
    register(library, getattr(holdfast.function(**arguments)(lambda e, c: None), SPEC_ATTRIBUTE))
    declare(workers, arguments)
    produce(topic, ["lost", "lost", *"abc", "d", "hangs", "e"])
    topic.delete_records(0, 2)
    worker = workers.start()
    until("the second call", lambda: batches(workers, "failed"))
    until("the commit of the first", lambda: function_state(library, name).lag == 3)
    worker.kill()
    (workers.folder / "repaired").touch()
    workers.start()
    state = wait_done(library, name)
    assert (state.lost, state.failures) == (2, 0)
    assert batches(workers) == [[*"abc"], ["d", "hangs", "e"]]


@pytest.mark.full
def test_a_topic_that_is_created_again_during_a_retry_is_read_from_its_start(
    library, name, gateway, workers
):
    declare(workers, {"topic": name, "name": name, "batch_size": 4, "backoff": 300})
    produce(library.topic(name), ["a", "b", "raises", "c"])
    workers.start()
    until("the bad event to be alone", lambda: ["raises"] in batches(workers, "failed"))
    library.delete_topic(name)
    produce(library.topic(name, create=True), "uvwxyz")
    until("the new records", lambda: {*"uvwxyz"} <= {*done(workers)})
    assert "c" not in done(workers)


@pytest.mark.full
def test_the_example_of_the_guide(served, library, name, gateway, workers):
    guide = (ROOT / "docs" / "guides" / "functions.md").read_text()
    source = re.search(r"### Batches.*?```python\n(.*?)```", guide, re.DOTALL)[1]
    table = f'"{name}".web.clicks'
    source = source.replace('"clicks"', f"{name!r}, name={name!r}")
    workers.path.write_text(HEADER + source.replace("lake.web.clicks", table.replace('"', '\\"')))
    produce(library.topic(name), ['{"page": "/"}'] * 2000)
    with running_sql_gateway(served):
        library.sql(f"CREATE TABLE {table} (id TEXT, page TEXT)")
        workers.start()
        assert wait_done(library, name).failures == 0
        assert library.sql(f"SELECT DISTINCT id FROM {table}").num_rows == 2000
        assert library.sql(f'SELECT * FROM "{name}".web."clicks$snapshots"').num_rows == 2


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"batch_wait": 1}, "only with batch_size"),
        ({"batch_bytes": 1}, "only with batch_size"),
        ({"batch_size": 0}, "batch_size"),
        ({"batch_size": 10_001}, "batch_size"),
        ({"batch_size": 2, "batch_wait": float("nan")}, "batch_wait"),
        ({"batch_size": 2, "batch_wait": "1s"}, "batch_wait"),
        ({"batch_size": 2, "batch_bytes": 1 << 30}, "batch_bytes"),
    ],
)
def test_the_settings_are_checked(arguments, text):
    with pytest.raises(holdfast.InvalidArgument, match=text):
        holdfast.function(topic="t", **arguments)
