"""Exercises a SQL gateway."""

from __future__ import annotations

from holdfast_gateways.runtime.checks import GatewayTarget, expect_equal
from holdfast_kvstore.sql.flight import url_of


def check(target: GatewayTarget) -> str:
    """Creates a table from a CSV file, and queries it."""
    url, volume = url_of(target.address, bool(target.ca_file)), target.volume
    if volume is None:
        answer = target.cluster.sql("SELECT 42 AS n", gateway=url)
        expect_equal("the result", answer.to_pydict(), {"n": [42]})
        return "queries work"
    volume.put("numbers.csv", b"n\n40\n2\n")
    for statement in (
        f"CREATE OR REPLACE TABLE numbers AS SELECT * FROM 'holdfast://{volume.name}/numbers.csv'",
        "SELECT sum(n) AS n FROM numbers",
    ):
        answer = target.cluster.sql(statement, volume=volume.name, gateway=url)
    expect_equal("the result", answer.to_pydict(), {"n": [42]})
    return "queries on files and tables work"
