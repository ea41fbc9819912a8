"""Exchanges owners between two rows when reordering single rows cannot balance the table.

With two racks and three owners, most rows have a single owner in one of the racks, and that owner
must be among the first two. How often a node is there then depends on the rows that contain it.
"""

from __future__ import annotations

from itertools import product

import numpy as np

from holdfast_kvstore.placement._domains import Int64Array
from holdfast_kvstore.placement._replicas.table import Table


def exchange_rows(table: Table, prefix: int) -> None:
    """Swaps nodes that are overloaded in a prefix with underloaded nodes behind that prefix.

    The two nodes take each other's places in two different rows, so each of them stays in the same
    number of rows.
    """
    width = table.domains.width
    slack = table.slack[prefix]
    spare = table.spare[prefix]
    off = np.abs(spare) > slack
    for giver in np.flatnonzero(spare > 0).tolist():
        for taker in np.flatnonzero((spare < 0) & (off | off[giver])).tolist():
            for place, behind in product(range(prefix, -1, -1), range(prefix + 1, width)):
                now = table.spare[prefix]
                wanted = min(int(now[giver]), -int(now[taker]))
                if wanted <= 0:
                    break
                giving = _rows_free_for(table, giver, place, taker)
                taking = _rows_free_for(table, taker, behind, giver)
                # A row that holds both is free for neither, so no row is in both lists.
                count = min(wanted, len(giving), len(taking))
                table.put(giving[:count], place, taker)
                table.put(taking[:count], behind, giver)


def _rows_free_for(table: Table, owner: int, place: int, other: int) -> Int64Array:
    """Returns the rows in which `other` could replace `owner` at `place`."""
    mine = np.flatnonzero(table.rows[:, place] == owner)
    return mine[~table.domains.conflicts(table.rows[mine], place, np.array(other))]
