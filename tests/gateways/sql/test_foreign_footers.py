"""Parquet files whose writers got the footer wrong. Each is made by editing one from pyarrow."""

import io
from decimal import Decimal

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

NUMBERS = pa.table({"n": [5, 6, 7]})


def edited(rows, *edits, **options):
    """Replaces the first occurrence of some bytes in the footer, which is in Thrift's encoding."""
    pq.write_table(rows, buffer := io.BytesIO(), store_schema=False, **options)
    content = buffer.getvalue()
    start = len(content) - 8 - int.from_bytes(content[-8:-4], "little")
    footer = content[start:-8]
    for old, new in edits:
        assert old in footer
        footer = footer.replace(old, new, 1)
    return content[:start] + footer + len(footer).to_bytes(4, "little") + b"PAR1"


def integer(value):
    rest, low = divmod(2 * value, 128)
    return bytes([low + 128, rest] if rest else [low])


def text(value):
    return bytes([len(value)]) + value.encode()


def without_row_count():
    return edited(NUMBERS, (b"\x16\x06\x19", b"\x16\x00\x19"))


def from_dremio():
    """Field 11 of a column is 0, and field 15 a list. Field 9 comes again to keep the numbering."""
    fields = b"\x26\x08" + b"\x06\x16\x00" + b"\x09\x1e\x1c\x00" + b"\x06\x12\x08"
    return edited(NUMBERS, (b"\x26\x08", fields), use_dictionary=False)


def from_early_parquet_mr():
    metadata = pq.read_metadata(io.BytesIO(edited(NUMBERS, compression="none")))
    size = metadata.row_group(0).column(0).total_compressed_size
    sizes = (b"\x16" + integer(size)) * 2, (b"\x16" + integer(size - 14)) * 2
    writer = text(metadata.created_by), text("parquet-mr")
    return edited(NUMBERS, sizes, writer, compression="none")


@pytest.mark.parametrize("make", [without_row_count, from_dremio, from_early_parquet_mr])
def test_all_rows_are_read(read, make):
    assert read("a.parquet", make()) == [(5,), (6,), (7,)]
    assert read("a.parquet", make(), "count(*), max(n)") == [(3, 7)]


def test_a_map_with_optional_keys_as_from_athena(read):
    """A required map with optional keys and values has the same levels as the opposite."""
    kind = pa.map_(pa.string(), pa.field("value", pa.int64(), nullable=False))
    content = edited(
        pa.table({"m": pa.array([[("a", 1), ("b", 2)]], kind)}),
        (b"\x02\x18" + text("m"), b"\x00\x18" + text("m")),
        *((b"\x00\x18" + text(it), b"\x02\x18" + text(it)) for it in ("key", "value")),
    )
    with pytest.raises(pa.ArrowInvalid, match="must be annotated as required"):
        pq.read_schema(io.BytesIO(content))
    assert read("a.parquet", content, "m, m['b']") == [([("a", 1), ("b", 2)], 2)]


@pytest.mark.parametrize(
    ("low", "high", "kind", "written"),
    [
        ("a", "é", pa.string(), "'é'"),
        (1, 2**31, pa.uint32(), "2147483648"),
        (Decimal("0.01"), Decimal("2.00"), pa.decimal128(3, 2), "2.00"),
    ],
)
def test_bounds_that_an_old_writer_compared_as_signed(sql, volume, low, high, kind, written):
    """Fields 5 and 6 of the statistics become the deprecated 2 and 1, which swaps the bounds."""
    rows = pa.table({"n": pa.array([low, high], kind)})
    pq.write_table(rows, buffer := io.BytesIO())
    found = pq.read_metadata(buffer).row_group(0).column(0).statistics
    most, least = (
        bytes([len(it)]) + it
        for raw in (found.max_raw, found.min_raw)
        for it in [raw if isinstance(raw, bytes) else raw.to_bytes(4, "little", signed=True)]
    )
    bounds = b"\x28" + most + b"\x18" + least + b"\x11\x11"
    volume.put("a.parquet", edited(rows, (bounds, b"\x08\x04" + most + b"\x08\x02" + least)))
    assert sql(f"SELECT n FROM 'holdfast://./a.parquet' WHERE n = {written}") == [(high,)]
    assert sql(f"SELECT n FROM 'holdfast://./a.parquet' WHERE n < {written}") == [(low,)]


def test_statistics_that_one_row_group_lacks(sql, volume):
    nine = b"\x08" + (9).to_bytes(8, "little")
    rows = pa.table({"n": [9, None, 1, 2]})
    edit = (b"\x18%s\x18%s\x16\x02\x28%s\x18%s\x11\x11" % ((nine,) * 4), b"")
    volume.put("a.parquet", edited(rows, edit, row_group_size=2))
    source = "FROM 'holdfast://./a.parquet'"
    assert sql(f"SELECT min(n), max(n) {source}") == [(1, 9)]
    assert sql(f"SELECT count(n) {source}") == [(3,)]
    for condition in ("n IS NULL", "n > 2"):
        assert sql(f"SELECT count(*) {source} WHERE {condition}") == [(1,)]
