"""Namespace commands under the faults of `test_simulation.py`, with its environment variables."""

from __future__ import annotations

import os
from dataclasses import replace

import pytest

from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from tests.simulation import namespace_model
from tests.simulation.invariants.acknowledged_kept import check_acknowledged_kept
from tests.simulation.invariants.linearizable import explains
from tests.simulation.namespace_cluster import NamespaceCluster
from tests.support.metanode.simulation_seeds import seeds

STRIDE = 1 if "HOLDFAST_SIMULATION_RUNS" in os.environ else 3
"""By default, only a third of the seeds are used."""


def simulate(seed, members=3, changing=False):
    print(f"replay: HOLDFAST_SIMULATION_SEED={seed} pytest tests/simulation")
    cluster = NamespaceCluster(seed, members, changing)
    cluster.found()
    cluster.run_faults()
    cluster.heal_and_serve()
    return cluster


def is_linearizable(cluster, calls):
    main = namespace_model.Volume(cluster.volume_ids["main"])
    return explains(calls, namespace_model.apply, frozenset([("main", main)]))


@pytest.mark.parametrize("run", range(0, len(seeds()), STRIDE))
def test_volumes_under_faults(run):
    seed = seeds()[run]
    changing = seed % 3 == 0
    cluster = simulate(seed, 5 if seed % 4 == 0 else 3, changing)
    calls = cluster.history.operations
    assert len(calls) >= 20, f"only {len(calls)} calls were answered: nothing was tested"
    check_acknowledged_kept(cluster.history, cluster.at_most_once, cluster.applied_equal)
    assert is_linearizable(cluster, calls)
    first, *others = cluster.states()
    assert others
    assert all(state == first for state in others)
    if not changing:  # A member that was removed keeps its rows.
        cluster.delete_everything()


def covers_everything(cluster):
    """Whether a run had a repeated and a merged command, a read under a lease, collected data, and
    a success of each command."""
    calls = cluster.history.operations
    succeeded = {call.name for call in calls if not call.result.HasField("failure")}
    commands = {f"{verb}_volume" for verb in ("snapshot", "clone", "rollback", "delete")}
    if not (cluster.at_most_once.groups and any(it.leased_reads for it in cluster.members)):
        return False
    return cluster.at_most_once.repeated and cluster.collected_slices and commands <= succeeded


@pytest.mark.full
def test_the_check_notices_a_stale_and_an_incomplete_listing():
    cluster = next(filter(covers_everything, map(simulate, range(101, 111))))
    calls = cluster.history.operations
    assert is_linearizable(cluster, calls)

    def has_files_of_main(call):
        return (
            isinstance(call.request, ns.ReadBatch)
            and call.request.operations[0].volume == cluster.volume_ids["main"]
            and call.result.batch.results[0].entries
        )

    first, *_, last = filter(has_files_of_main, calls)
    torn = records.Result.FromString(last.result.SerializeToString())
    del torn.batch.results[0].entries[0]
    for wrong in (first.result, torn):
        falsified = [replace(call, result=wrong) if call is last else call for call in calls]
        assert not is_linearizable(cluster, falsified)
