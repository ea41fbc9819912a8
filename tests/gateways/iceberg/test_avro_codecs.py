"""The locations in manifests, whose blocks Arrow has compressed."""

import json
import zlib

import pyarrow as pa
import pytest

from holdfast_gateways.tables.avro import LocationReader

SCHEMA = {"type": "record", "name": "entry", "fields": [{"name": "file_path", "type": "string"}]}


def number(value):
    value, encoded = value << 1, b""
    while value > 0x7F:
        value, encoded = value >> 7, encoded + bytes([value & 0x7F | 0x80])
    return encoded + bytes([value])


def string(data):
    return number(len(data)) + data


@pytest.mark.parametrize("count", [1, 5000])
def test_a_manifest_in_snappy_is_read(count):
    locations = {f"s3://lake/data/{it}.parquet" for it in range(count)}
    rows, marker = b"".join(string(it.encode()) for it in sorted(locations)), bytes(16)
    header = (b"avro.schema", json.dumps(SCHEMA).encode(), b"avro.codec", b"snappy")
    block = pa.compress(rows, "snappy", asbytes=True) + zlib.crc32(rows).to_bytes(4)
    content = b"Obj\x01" + number(2) + b"".join(map(string, header)) + number(0) + marker
    content += number(count) + string(block) + marker
    assert LocationReader().locations(content) == locations
