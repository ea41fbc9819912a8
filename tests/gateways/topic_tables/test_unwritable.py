"""No record stalls a table, and a pass that fails leaves no files."""

import pyarrow as pa
import pytest
from pyiceberg.transforms import IdentityTransform, TruncateTransform

from holdfast.errors import FailedPrecondition, QuotaExceeded


def partitioned(pair, kind, transform=None):
    update = pair.declare(pa.schema([("v", kind)])).update_spec()
    update.add_field("v", transform or IdentityTransform(), "part").commit()


def write_all(pair):
    """Returns the number of rows of each pass."""
    return list(iter(lambda: pair.write()["rows"], 0))


def stored_files(pair):
    return {it.path for it in pair.warehouse.volume.list(recursive=True) if not it.is_dir}


@pytest.mark.parametrize(
    ("kind", "values"),
    [
        (pa.string(), ["a", "語" * 400, "a" * 15 + "\ud7ffz"]),
        (pa.float64(), [0.0, -0.0, 1.5]),
    ],
)
def test_odd_values_of_a_partition_are_stored_once(pair, kind, values):
    partitioned(pair, kind)
    pair.produce(*({"v": it} for it in values))
    assert write_all(pair) == [3]
    assert pair.fields() == [{"v": it} for it in values]


def test_a_value_that_no_partition_takes_costs_only_its_field(pair):
    partitioned(pair, pa.int32(), TruncateTransform(10))
    pair.produce({"v": 1}, {"v": 2}, {"v": -(2**31), "w": 1}, {"v": 3})
    pair.produce({"v": 4}, alike := {"नाम": 1, "न_x93Eम": 2}, partition=1)
    write_all(pair)
    assert pair.values() == [{"v": 1}, {"v": 2}, {"w": 1}, {"v": 3}, {"v": 4}, alike]
    low = pair.rows()[2]
    assert low["_record_value"] == b'{"v": -2147483648, "w": 1}'
    assert "too low" in low["_record_error"] and low["_record_misfits"] == ["v"]


@pytest.mark.full
def test_a_pass_writes_a_bounded_number_of_partitions(pair):
    partitioned(pair, pa.int64())
    pair.produce(*({"v": it} for it in range(300)))
    assert write_all(pair) == [150, 150]


def test_a_partition_that_cannot_be_written_at_all_is_named(pair):
    partitioned(pair, pa.uuid())
    pair.produce({"v": None})
    with pytest.raises(FailedPrecondition, match=r"bucket\(N, v\)"):
        pair.write()


@pytest.mark.parametrize("spare_files", [1, 2, 3, 4])
def test_a_pass_that_the_quota_stops_leaves_no_files(pair, spare_files):
    partitioned(pair, pa.int64())
    pair.produce({"v": 1}, {"v": 2})
    volume, before = pair.warehouse.volume, stored_files(pair)
    volume.update(quota_files=len(before) + spare_files)
    with pytest.raises(QuotaExceeded):
        pair.write()
    assert stored_files(pair) == before
