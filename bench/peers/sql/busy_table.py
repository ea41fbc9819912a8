"""The CPU time of a small INSERT into a table with a long history, and into a new table.

All commits are real statements of a client, with default properties and maintenance. The CPU time
is that of the client and all processes of the cluster, so maintenance counts against the old table.

30,000 commits take over an hour, so they stop early once the table is in a steady state: the size
of its metadata file, and its numbers of manifests and data files, have stopped reaching new highs.
A table whose history has no bound never gets there. To make all commits, run
`python -m bench.peers.sql.busy_table`.
"""

from __future__ import annotations

import os
import statistics
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import holdfast
from bench.cpu import cpu_seconds
from bench.figure import Bound, Figure
from holdfast_gateways.tables import Warehouse

COMMITS = 30_000
ROUNDS_MAX = 3
_STEP = 500
"""Commits in one round of the old table. They span several passes of maintenance."""
_NEW_TABLES = 20
"""In one round."""
_GROWTH_MAX = 1.05
_LAYOUT = holdfast.LocalLayout(data_nodes=1, arena_mib=1024, flash_mib=8192, serve="sql")


def _cpu_by_process() -> dict[int, float]:
    """Returns the CPU time of this process and of each of its descendants."""
    parents = {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            parents[int(stat.parent.name)] = int(stat.read_bytes().rpartition(b")")[2].split()[1])
    seconds, pids = {}, [os.getpid()]
    for pid in pids:
        pids += [child for child, parent in parents.items() if parent == pid]
        with suppress(OSError):
            seconds[pid] = cpu_seconds(pid)
    return seconds


def _insert(cluster: holdfast.Cluster, tables: Iterable[str]) -> float:
    """Inserts one row for each name, and returns the CPU time of one insert."""
    before, count = _cpu_by_process(), 0
    for count, table in enumerate(tables, 1):
        cluster.sql(f"INSERT INTO lake.db.{table} VALUES ({count}, 'event')")
    return sum(now - before.get(pid, 0) for pid, now in _cpu_by_process().items()) / count


def _first_inserts(cluster: holdfast.Cluster) -> float:
    """The tables are gone before maintenance could add to the time."""
    names = [f"new{number}" for number in range(_NEW_TABLES)]
    for name in names:
        cluster.sql(f"CREATE TABLE lake.db.{name} (id BIGINT, kind TEXT)")
    seconds = _insert(cluster, names)
    for name in names:
        cluster.sql(f"DROP TABLE lake.db.{name} PURGE")
    return seconds


def _grow(cluster: holdfast.Cluster, volume: holdfast.Volume, stops_early: bool) -> int:
    """Commits until the table is in a steady state, and returns the number of commits."""
    highest = [0, 0, 0]
    for commits in range(_STEP, COMMITS + 1, _STEP):
        seconds = _insert(cluster, ["busy"] * _STEP)
        table = Warehouse(volume).load_table("db.busy")
        snapshots = table.snapshots()[-_STEP:]
        sizes = [
            len(table.io.new_input(table.metadata_location)),
            max(len(it.manifests(table.io)) for it in snapshots),
            max(int(it.summary["total-data-files"] or 0) for it in snapshots if it.summary),
        ]
        report = "{} bytes of metadata, up to {} manifests and {} data files".format(*sizes)
        print(f"{commits} commits: {seconds * 1000:.0f} ms each, {report}", flush=True)
        # The metadata of a table without a bound grows by 500 snapshots, however large it is.
        is_steady = sizes[0] - highest[0] < _STEP * 100
        if (
            stops_early
            and is_steady
            and all(a <= b * _GROWTH_MAX for a, b in zip(sizes, highest, strict=True))
        ):
            break
        highest = [*map(max, sizes, highest)]
    return commits


def measure(rounds: int, stops_early: bool = True) -> list[Figure]:
    """Returns the ratio of the CPU times."""
    rounds = min(rounds, ROUNDS_MAX)
    with holdfast.LocalCluster(_LAYOUT) as running, running.connect() as cluster:
        volume = cluster.volume("lake", create=True)
        first = [_first_inserts(cluster) for _ in range(1 + rounds)][1:]  # One round warms up.
        cluster.sql("CREATE TABLE lake.db.busy (id BIGINT, kind TEXT)")
        commits = _grow(cluster, volume, stops_early)
        late = [_insert(cluster, ["busy"] * _STEP) for _ in range(rounds)]
        rows = cluster.sql("SELECT count(*) FROM lake.db.busy")[0][0].as_py()
        if rows != commits + rounds * _STEP:
            raise RuntimeError(
                f"the table has {rows} rows after {commits + rounds * _STEP} inserts"
            )
    first_s = statistics.median(first)
    beside = {
        "first": f"{first_s * 1000:.0f} ms",
        f"after {commits}": f"{statistics.median(late) * 1000:.0f} ms",
    }
    ratios = [it / first_s for it in late]
    return [
        Figure("sql_insert_30000th_vs_first", "", ratios, Bound(3, 1.5, at_least=False), beside)
    ]


if __name__ == "__main__":
    print(*(it.as_json() for it in measure(ROUNDS_MAX, stops_early=False)))
