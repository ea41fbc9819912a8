"""Groups, caches and copied rows change no result and no row."""

import random
from contextlib import closing
from dataclasses import replace
from itertools import groupby

import pytest

from holdfast_metanode.commands.files import batch
from holdfast_metanode.commands.machine import CHANGE_LOG, Applied, StateMachine
from holdfast_metanode.state import tables
from holdfast_metanode.state.accounting import owners
from holdfast_metanode.state.namespace import editor
from holdfast_metanode.store import LmdbStore
from holdfast_metanode.store.interface import APPLIED
from holdfast_metanode.upgrade.rules import LEVEL_MAX
from holdfast_native import EncryptionKey
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto.namespace_pb2 import WriteOperation
from tests.metanode.commands.random_log import RandomLog
from tests.support.metanode.accounts import check_accounts
from tests.support.metanode.memory_store import MemoryStore
from tests.support.rounds import draw_seed, rounds

Kind = ns.WriteOperation


def random_log(level):
    print(f"HOLDFAST_SEED={(seed := draw_seed())}")
    log = RandomLog(seed, level)
    for _ in range(rounds(700, 5000)):
        log.step()
    return log


@pytest.fixture(scope="module")
def log():
    return random_log(9)


def group_of(parts):
    group = records.WriteGroup(parts=[part.SerializeToString() for part in parts])
    return records.Command(version=9, write_group=group)


def results_of(result):
    return list(map(records.Result.FromString, result.group.parts)) or [result]


def replay(store, commands, *, reopens=False):
    """Returns the results, those of groups taken apart. Some entries share a transaction."""
    machine, results, draw = StateMachine(store), [], random.Random(0)
    machine.start_at(1, 1, b"")
    entries = [Applied(n, 1, it.SerializeToString()) for n, it in enumerate(commands, 2)]
    while entries:
        count = draw.choice([1, 1, 5])
        for data in machine.apply(entries[:count]):
            results += results_of(records.Result.FromString(data))
        del entries[:count]
        machine = StateMachine(store) if reopens else machine
    return results


def rows_of(store):
    with store.read() as reader:
        rows = {key: value for table in owners.RULES for key, value in reader.scan(table)}
    del rows[APPLIED]
    return rows


def check_replay(log, store, commands, **options):
    results = replay(store, commands, **options)
    for command, result, expected in zip(log.commands, results, log.results, strict=True):
        assert result == expected, command
    assert rows_of(store) == rows_of(log.store)
    with store.write() as writer:
        assert writer.fingerprint == log.machine.fingerprints[-1][1]


@pytest.mark.parametrize("reopens", [False, True])
def test_groups_give_the_results_and_rows_of_single_entries(log, tmp_path, reopens):
    commands, draw = [], random.Random(1)
    for is_write, run in groupby(log.commands, lambda it: it.HasField("write_files")):
        left = list(run)
        while is_write and left:
            count = draw.choice([1, 4, 16])
            commands.append(group_of(left[:count]))
            del left[:count]
        commands += left
    with closing(LmdbStore(tmp_path, 1 << 28)) as store:
        check_replay(log, store, commands, reopens=reopens)
        store.verify()
        with store.read() as reader:
            check_accounts(reader)


def test_a_machine_that_is_opened_again_gives_the_same_results_and_rows(log, tmp_path):
    with closing(LmdbStore(tmp_path, 1 << 28)) as store:
        check_replay(log, store, log.commands, reopens=True)


@pytest.mark.parametrize("level", [8, LEVEL_MAX])
def test_a_member_that_copies_rows_ends_like_one_that_runs_every_command(level, tmp_path):
    log, draw, copied = random_log(level), random.Random(2), 0
    entries = [Applied(n, 1, it.SerializeToString()) for n, it in enumerate(log.commands, 2)]
    key = EncryptionKey(bytes(32))
    with (
        closing(LmdbStore(tmp_path / "leader", 1 << 28)) as leading,
        closing(LmdbStore(tmp_path / "follower", 1 << 28, data_key=key)) as store,
    ):
        leader, follower = StateMachine(leading), StateMachine(store)
        for machine in (leader, follower):
            machine.start_at(1, 1, b"")
        while entries:
            taken, leader.deltas = entries[: draw.randint(1, 4)], []
            del entries[: len(taken)]
            for entry in taken:
                leader.apply([entry])
            if len(leader.deltas) < len(taken) or draw.random() < 0.3:
                follower.apply(taken)
                continue
            for later in leader.deltas[1:]:
                leader.deltas[0].extend(later)
            assert follower.copy(leader.deltas[0])
            assert not follower.copy(leader.deltas[0])
            copied += len(taken)
        assert copied > len(log.commands) // 3
        assert rows_of(store) == rows_of(log.store)
        assert follower.fingerprints == leader.fingerprints
        assert follower.appended_to == leader.appended_to
        assert follower.cluster_changes == leader.cluster_changes
        store.verify()


def part(log, kind, path, client=b"c"):
    operation = Kind(kind=kind, volume=log.volumes[1][0], path=path)
    files = records.WriteFiles(principal=records.Principal(tenant_number=1), operations=[operation])
    return records.Command(client_id=client, sequence=1, tenant_number=1, write_files=files)


def test_a_restart_does_not_change_how_far_a_group_trims_a_long_change_log(monkeypatch):
    monkeypatch.setattr(editor, "_TRIMMED_CHANGES_MAX", 8)
    log = RandomLog(0, 9)
    log._manage(1, "update", name="plain", changes_kept=1000)
    for number in range(100):
        log.raw(part(log, Kind.PUT, f"old-{number}", b"old-%d" % number))
    log._manage(1, "update", name="plain", changes_kept=1)
    log.raw(part(log, Kind.PUT, "warm", b"warm"))
    log.raw(group_of([part(log, Kind.PUT, f"new-{n}", b"new-%d" % n) for n in range(4)]))
    store = MemoryStore()
    machine = StateMachine(store)
    machine.start_at(1, 1, b"")
    for index, command in enumerate(log.commands, 2):
        StateMachine(store).apply([Applied(index, 1, command.SerializeToString())])
    assert rows_of(store) == rows_of(log.store)


def test_a_bug_in_one_part_undoes_only_that_part(monkeypatch):
    def fail_late(applied, _operation, _result):
        applied.writer.put(tables.SCAN, b"left over")
        applied.editor(log.volumes[1][0]).count(5, 5)
        raise ZeroDivisionError

    log = RandomLog(0, 9)
    broken = replace(batch.FILE_OPERATIONS[WriteOperation.MKDIR], handler=fail_late)
    monkeypatch.setitem(batch.FILE_OPERATIONS, WriteOperation.MKDIR, broken)
    before = list(log.commands)
    kinds = {b"a": Kind.PUT, b"b": Kind.MKDIR, b"c": Kind.PUT}
    parts = [part(log, kind, name.decode(), name) for name, kind in kinds.items()]
    assert [log.raw(it).failure.code for it in parts] == ["", "internal", ""]
    check_replay(log, MemoryStore(), [*before, group_of(parts)])
    assert tables.SCAN not in rows_of(log.store)


def test_a_group_wakes_the_followers_of_its_volumes_and_no_other_watcher():
    log = RandomLog(0, 9)
    log.machine.appended_to.clear()
    changes = log.machine.cluster_changes
    log.raw(group_of([part(log, Kind.PUT, "a", b"a"), part(log, Kind.PUT, "b", b"b")]))
    assert log.machine.appended_to == {(log.volumes[1][0], CHANGE_LOG)}
    assert log.machine.cluster_changes == changes


def test_a_group_is_refused_below_its_level():
    log = RandomLog(0, 8)
    group, rows = group_of([part(log, Kind.PUT, "a")]), rows_of(log.store)
    (result,) = results_of(log.raw(group))
    assert "needs cluster level 9" in result.failure.message
    assert rows_of(log.store) == rows


@pytest.mark.parametrize("is_lmdb", [False, True])
def test_a_prepared_entry_leaves_no_trace_until_it_is_committed(log, tmp_path, is_lmdb):
    draw, commands = random.Random(0), log.commands[:400]
    writes = [it.SerializeToString() for it in commands if it.HasField("write_files")]
    with closing(LmdbStore(tmp_path, 1 << 30) if is_lmdb else MemoryStore()) as store:
        machine, plain = StateMachine(store), StateMachine(plain_store := MemoryStore())
        for each in (machine, plain):
            each.start_at(1, 1, b"")
        for index, command in enumerate(commands, 2):
            entry = Applied(index, 2, command.SerializeToString())
            if index > 2 and draw.random() < 0.3:  # The entry of a leader that loses its place.
                machine.prepare(Applied(index, 1, draw.choice(writes)))
            if command.HasField("write_files") and draw.random() < 0.7:
                machine.prepare(entry)
            assert machine.current().applied().index == index - 1
            assert machine.appended_to == plain.appended_to
            assert index % 20 or rows_of(store) == rows_of(plain_store)
            assert machine.apply([entry]) == plain.apply([entry])
            assert machine.current().applied().index == index
            assert machine.fingerprints[-1] == plain.fingerprints[-1]
        machine.release()
