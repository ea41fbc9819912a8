"""Queries of topics skip what their filters exclude, and nothing else."""

import operator
import random
import time
from datetime import UTC, datetime, timedelta, timezone

import pytest

import holdfast
from holdfast import Record
from holdfast_kvstore.streams.batches import seal
from tests.support.rounds import draw_seed, rounds

EPOCH = datetime.fromtimestamp(0, UTC)
DAY_MS = 86_400_000
COMPARISONS = {
    "<": operator.lt,
    "<=": operator.le,
    "=": operator.eq,
    ">=": operator.ge,
    ">": operator.gt,
}


def time_of(time_ms):
    return EPOCH + timedelta(milliseconds=time_ms)


@pytest.fixture
def topic(library):
    yield library.topic("pruned", create=True, partitions=5)
    library.delete_topic("pruned")


@pytest.fixture
def scan(sql):
    """Returns the rows of a query of the topic `t`, and the bytes that it has scanned."""

    def run(statement, *parameters):
        stats = holdfast.SqlStats()
        found = sql(
            f"WITH t AS (SELECT * FROM topics.pruned) {statement}", *parameters, stats=stats
        )
        return found, stats.scanned_bytes

    return run


def test_each_form_of_a_filter_skips_the_old_records(topic, scan):
    now = datetime.now(UTC)
    old_ms, since = int(now.timestamp()) * 1000 - 5 * DAY_MS, now - timedelta(hours=5)
    for partition in range(4):
        topic.produce_many([Record(b"x" * 5000, b"old", (), old_ms, partition)] * 10)
    topic.produce_many([Record(b"", b"new", partition=it) for it in (0, 4)])
    plain, zoned = since.replace(tzinfo=None), since.astimezone(timezone(timedelta(hours=9)))
    recent = "timestamp > now() - INTERVAL '5 hours'"
    for condition, *parameters in [
        [recent],
        ["timestamp >= current_date - 1"],
        ["CAST(timestamp AS DATE) IN (current_date - 1, current_date)"],
        [f"timestamp > '{plain:%F %T}'"],
        [f"timestamp > TIMESTAMP '{plain}'"],
        [f"TIMESTAMPTZ '{zoned}' < timestamp"],
        ["timestamp > ?", plain],
        ["timestamp BETWEEN ? AND ?", zoned, now + timedelta(days=1)],
        [f"timestamp BETWEEN '{zoned}' AND '9999-01-01'"],
        ["timestamp > now() - ?", timedelta(hours=5)],
        ['partition BETWEEN 4 AND 9 OR partition > 5 AND "offset" = 3'],
        ["partition IN (?, 7, 8, 9)", 4],
        ['"offset" > ?', 9],
        [f"key IN (SELECT key FROM t WHERE {recent}) AND timestamp > ?", plain],
        [f'{recent} AND "offset" >= (SELECT min("offset") FROM t WHERE {recent})'],
    ]:
        found, nbytes = scan(f"SELECT DISTINCT key FROM t WHERE {condition}", *parameters)
        assert found == [(b"new",)] and nbytes < 1000, condition
    join = "SELECT count(*) FROM t a JOIN t b USING (key) WHERE a.timestamp > ?"
    found, nbytes = scan(f"{join} AND b.{recent}", plain)
    assert found == [(4,)] and nbytes < 1000
    both = f"SELECT count(*) FROM t WHERE {recent} UNION ALL SELECT count(*) FROM t"
    assert sorted(scan(both)[0]) == [(2,), (42,)]
    assert scan(f"SELECT count(*) AS n, (SELECT count(*) FROM t) FROM t WHERE {recent}")[0] == [
        (2, 42)
    ]
    found, nbytes = scan("SELECT count(*) FROM t WHERE timestamp + INTERVAL '0 seconds' > ?", plain)
    assert found == [(2,)] and nbytes > 200_000


def test_a_limit_ends_the_scan(topic, scan):
    topic.produce_many(Record(b"x" * 100_000, partition=it % 5) for it in range(120))
    found, nbytes = scan('SELECT "offset" FROM t LIMIT 3')
    assert len(found) == 3 and nbytes < 3 << 20
    assert scan('SELECT count(*), sum("offset") FROM t')[0] == [(120, 5 * sum(range(24)))]


def test_an_upper_bound_skips_only_batches_with_the_time_of_their_append(topic, scan):
    topic.configure(timestamp_type="LogAppendTime")
    topic.produce_many([Record(b"x" * 5000, partition=0)] * 10)
    topic.configure(timestamp_type="CreateTime")
    topic.produce_many([Record(b"", timestamp_ms=it, partition=0) for it in (2**42, 5)])
    found, nbytes = scan("SELECT \"offset\" FROM t WHERE timestamp < '2020-01-01'")
    assert found == [(11,)] and nbytes < 1000
    appended = time_of(next(topic.read(0)).timestamp_ms)
    assert scan("SELECT count(*) FROM t WHERE timestamp = ?", appended)[0] == [(10,)]


def test_the_scan_and_the_result_have_one_clock(topic, scan):
    first_ms = time.time_ns() // 1_000_000
    topic.produce_many(Record(b"", timestamp_ms=first_ms + it) for it in range(10_000))
    # The remainder maps any time into the records, so a second reading would select another one.
    wanted = f"{first_ms} + epoch_us(now()) % 10000"
    chosen = f'"offset" = {wanted} - {first_ms}'
    for _ in range(3):
        ((found, expected),), nbytes = scan(
            f"SELECT timestamp, epoch_ms({wanted}) FROM t WHERE {chosen}"
        )
        assert found == expected.replace(tzinfo=UTC) and nbytes < 1000
    clocks = "CAST(now() AS DATE) = current_date AND CAST(now()::timestamp AS TIME) = localtime"
    assert scan(f"SELECT {clocks}")[0] == [(True,)]


def test_the_columns_of_clocks_keep_their_names_and_types(gateway, library):
    schema = library.sql("SELECT now(), current_date, localtime").schema
    assert schema.names == ["now()", "current_date", "localtime"]
    assert [*map(str, schema.types)] == ["timestamp[us, tz=UTC]", "date32[day]", "time64[us]"]


def random_comparison(draw, records):
    """Returns a condition, its parameters, and the same as a function of a record."""
    sample, symbol = draw.choice(records), draw.choice([*COMPARISONS, ">", ">="])
    compare, kind = COMPARISONS[symbol], draw.choice(["number", "list", "day", *["time"] * 4])
    if kind in ("number", "list"):
        name = draw.choice(["partition", "offset"])
        values = [getattr(draw.choice(records), name) for _ in range(draw.randint(1, 5))]
        if kind == "list":
            listed = ", ".join(map(str, values))
            return f'"{name}" IN ({listed})', [], lambda it: getattr(it, name) in values
        return f'"{name}" {symbol} ?', values[:1], lambda it: compare(getattr(it, name), values[0])
    if kind == "day":
        day = time_of(sample.timestamp_ms).date()
        text = f"CAST(timestamp AS DATE) {symbol} DATE '{day}'"
        return text, [], lambda it: compare(time_of(it.timestamp_ms).date(), day)
    shift = timedelta(microseconds=draw.choice([0, 0, 1, -1, 1000, -1000]))
    zone = timezone(timedelta(hours=draw.choice([0, -7, 9])))
    limit = (time_of(sample.timestamp_ms) + shift).astimezone(zone)
    plain = limit.astimezone(UTC).replace(tzinfo=None)
    operand, *parameters = draw.choice(
        [["?", limit], ["?", plain], [f"'{limit}'"], [f"TIMESTAMP '{plain}'"]]
    )
    text = f"timestamp {symbol} {operand}"
    return text, parameters, lambda it: compare(time_of(it.timestamp_ms), limit)


def random_condition(draw, records, depth=2):
    if not depth or draw.random() < 0.3:
        return random_comparison(draw, records)
    texts, parameters, tests = zip(
        *(random_condition(draw, records, depth - 1) for _ in range(2)), strict=True
    )
    word, combine = draw.choice([("AND", all), ("AND", all), ("OR", any)])
    text = f"({texts[0]} {word} {texts[1]})"
    return text, parameters[0] + parameters[1], lambda it: combine(test(it) for test in tests)


def test_random_filters_agree_with_filtering_all_records(topic, scan):
    draw = random.Random(seed := draw_seed())
    for step in range(40):
        times = [
            # Some records are far out of order, in either direction.
            1_700_000_000_000
            + (draw.randrange(40) if draw.random() < 0.05 else step) * DAY_MS // 8
            + draw.choice([0, 1, 1000, draw.randrange(DAY_MS // 4)])
            for _ in range(draw.randint(1, 20))
        ]
        value = b"x" * draw.choice([0, 10, 40_000])
        topic.produce_many(
            [Record(value, timestamp_ms=it, partition=draw.randrange(4)) for it in times],
            compression=draw.choice([None, None, "zstd"]),
        )
    topic.delete_records(1, topic.describe().ranges[1].end_offset // 2)
    records = [it for partition in range(5) for it in topic.read(partition)]
    for _ in range(rounds(30, 500)):
        sides = [random_condition(draw, records) for _ in range(draw.choice([1, 1, 2]))]
        selects = [f'SELECT partition, "offset" FROM t WHERE {text}' for text, _, _ in sides]
        parameters = [value for _, values, _ in sides for value in values]
        found, _ = scan(" UNION ALL ".join(selects), *parameters)
        expected = [(it.partition, it.offset) for *_, test in sides for it in records if test(it)]
        assert sorted(found) == sorted(expected), (f"HOLDFAST_SEED={seed}", selects, parameters)


def test_a_batch_that_states_no_time_and_is_too_large_to_check_is_found(topic, scan, library):
    now_ms = time.time_ns() // 1_000_000
    topic.produce(b"old", timestamp_ms=now_ms - DAY_MS, partition=0)
    records = [Record(b" " * 200_000, timestamp_ms=now_ms - it) for it in (DAY_MS, 0)]
    batch = bytearray(holdfast.encode_batch(records, compression="zstd"))
    batch[35:43] = b"\xff" * 8
    seal(batch)
    library.streams.append([(topic.name, 0, batch)])
    topic.produce(b"new", partition=0)
    recent = "timestamp BETWEEN now() - INTERVAL '1 hour' AND TIMESTAMP '9999-12-31 00:00:00'"
    assert scan(f'SELECT "offset" FROM t WHERE {recent} ORDER BY 1')[0] == [(2,), (3,)]
