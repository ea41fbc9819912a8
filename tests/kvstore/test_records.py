"""The record codec, against aiokafka's as an independent implementation."""

import random
import struct
from contextlib import suppress

import cramjam
import pytest
from aiokafka.partitioner import murmur2
from aiokafka.record.default_records import DefaultRecordBatch, DefaultRecordBatchBuilder
from hypothesis import given
from hypothesis import strategies as st

from holdfast_kvstore.errors import Corrupt, InvalidArgument
from holdfast_kvstore.streams.batches import inspect
from holdfast_kvstore.streams.records import (
    CODECS,
    Record,
    decode_batches,
    encode_batch,
    partition_for,
)
from holdfast_native import KeyMap, RecordsError, crc32c

RECORDS = [
    Record(b"x" * 100_000, b"key", (("näme", b"1"), ("none", None)), 1_700_000_000_123, None, 0),
    Record(None, b"", (), 5, None, 1),
    Record(b"", None, (), 1_700_000_000_124, None, 2),
]


def resealed(batch, at, data):
    changed = bytearray(batch)
    changed[at : at + len(data)] = data
    struct.pack_into(">I", changed, 17, crc32c(changed[21:]))
    return bytes(changed)


@pytest.mark.parametrize("codec", CODECS)
def test_both_implementations_read_each_other(codec):
    theirs = DefaultRecordBatch(encode_batch(RECORDS, compression=codec))
    assert theirs.validate_crc()
    read = [(r.value, r.key, tuple(r.headers), r.timestamp, None, r.offset) for r in theirs]
    assert read == RECORDS
    builder = DefaultRecordBatchBuilder(2, CODECS.index(codec), 0, -1, -1, -1, 1 << 20)
    for it in RECORDS:
        builder.append(it.offset, it.timestamp_ms, it.key, it.value, list(it.headers))
    assert list(decode_batches(builder.build())) == RECORDS


@pytest.mark.parametrize("codec", CODECS[1:])
def test_decompression_is_bounded(codec):
    with pytest.raises(Corrupt, match="expands to more than"):
        list(decode_batches(encode_batch(RECORDS, compression=codec), expanded_bytes_max=65_536))


def test_the_records_before_a_damaged_one_are_read_and_the_error_names_it():
    batch = encode_batch([Record(b"value", timestamp_ms=1)] * 2)
    records = decode_batches(resealed(batch, len(batch) - 12, b"\x7e"))
    assert next(records).value == b"value"
    with pytest.raises(
        Corrupt, match="at offset 0 is not valid: record 1 does not have the length"
    ):
        next(records)


def test_the_headers_of_a_record_are_bounded():
    headers = [("", None)] * 65_536
    assert len(next(decode_batches(encode_batch([Record(b"", None, headers)]))).headers) == 65_536
    with pytest.raises(Corrupt, match="record 0 has more than 65536 headers"):
        next(decode_batches(encode_batch([Record(b"", None, [*headers, ("", None)])])))


def test_a_header_name_that_is_not_utf_8_is_replaced():
    batch = encode_batch([Record(b"", None, [("ab", None)])])
    (record,) = decode_batches(resealed(batch, len(batch) - 2, b"\xff"))
    assert record.headers == (("a\ufffd", None),)


@given(st.binary(max_size=20))
def test_keys_go_where_the_java_client_puts_them(key):
    assert partition_for(key, 1000) == (murmur2(key) & 0x7FFFFFFF) % 1000


@given(st.sampled_from(CODECS), st.integers(8, 90), st.binary(min_size=1, max_size=9))
def test_a_damaged_batch_with_a_valid_checksum_raises_only_corrupt(codec, at, noise):
    batch = encode_batch([Record(b"value", b"key", [("h", b"1")], 1)] * 3, compression=codec)
    with suppress(Corrupt):
        assert len(list(decode_batches(resealed(batch, at, noise)))) <= 3


@given(st.sampled_from(CODECS), st.integers(21, 90), st.binary(min_size=1, max_size=9))
def test_what_an_append_accepts_can_be_decoded_and_compacted(codec, at, noise):
    batch = encode_batch([Record(b"value", b"key", [("h", b"1")], 1)] * 3, compression=codec)
    keys = KeyMap(10, 1 << 20)
    try:
        stored, summary, _ = inspect(0, resealed(batch, at, noise))
    except InvalidArgument:
        return
    try:
        records = list(decode_batches(stored))
    except Corrupt:  # Only what claims to expand too far is accepted unchecked.
        assert codec == "snappy"
        return
    assert len(records) == summary.records and keys.add(stored)
    newest = {it.key or it.offset: it for it in records}
    assert {it.offset for it in decode_batches(keys.clean(stored, 0)[0])} == {
        it.offset for it in newest.values()
    }


def test_compaction_refuses_to_grow_a_batch_or_to_expand_without_bound():
    value = random.Random(0).randbytes(60_000)
    plain = encode_batch([Record(value, b"%d" % max(1, number)) for number in range(20)])
    compressor = cramjam.lz4.Compressor(block_linked=True)
    compressor.compress(plain[61:])
    linked = plain[:61] + bytes(compressor.finish())
    linked = resealed(resealed(linked, 8, (len(linked) - 12).to_bytes(4)), 22, b"\x03")
    keys = KeyMap(100, 2 << 20)
    assert keys.add(linked)
    with pytest.raises(RecordsError, match="grows by more than half"):
        keys.clean(linked, 0)
    with pytest.raises(RecordsError, match="expands to more than 16 MiB"):
        keys.add(linked * 20)


def test_a_full_key_map_says_so_and_keeps_the_other_keys():
    batch, keys = (
        encode_batch([Record(b"", key) for key in (b"a", b"b", b"a", b"b")]),
        KeyMap(1, 99),
    )
    assert not keys.add(batch)
    assert [it.offset for it in decode_batches(keys.clean(batch, 0)[0])] == [1, 2, 3]


def test_batches_that_cannot_be_appended():
    batch = encode_batch(RECORDS[1:])
    for reason, data in (
        ("corrupt_batch", b""),
        ("corrupt_batch", batch[:-1]),
        ("corrupt_batch", batch[:-1] + b"\xff"),
        ("invalid_batch", batch + batch),
        ("invalid_batch", resealed(batch, 61, b"\x7e")),
        ("invalid_batch", resealed(batch, 22, b"\x01")),
        ("invalid_batch", resealed(batch, 16, b"\x01")),
        ("invalid_batch", resealed(batch, 22, b"\x05")),
        ("invalid_batch", resealed(batch, 23, (7).to_bytes(4))),
        ("invalid_batch", encode_batch(RECORDS[1:], producer_id=1)),
        ("transactional", resealed(batch, 22, b"\x10")),
    ):
        with pytest.raises(InvalidArgument) as raised:
            inspect(0, data)
        assert raised.value.details["reason"] == reason
