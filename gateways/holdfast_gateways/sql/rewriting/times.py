"""Keeps times exact: their units, their zones, distant years and the lengths of intervals."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import replace

import pyarrow as pa
from pyarrow.types import is_date, is_duration, is_integer, is_interval, is_string, is_timestamp

from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.rewriting.expression import (
    Expression,
    Trait,
    cast,
    composed,
    corrected,
    hidden,
)
from holdfast_gateways.sql.rewriting.functions import DAY_NS, constant_value
from holdfast_gateways.sql.rewriting.numbers import Operands
from holdfast_gateways.sql.syntax.tree import string_literal

_TIME = re.compile(r"(\d{4})-\d\d-\d\d(?:[ T][-+:.\dZ ]+)?")
_NANOSECOND_YEARS = range(1678, 2262)
_UNIT_NS = {"s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}
_FIELD_NS = {"second": 10**9, "millisecond": 10**6, "microsecond": 10**3, "nanosecond": 1}
INTERVAL = pa.month_day_nano_interval()
_UTC = (None, "UTC", "+00:00")


def is_distant(text: str | None) -> bool:
    """Returns whether a text is a time outside the range of DataFusion's default, nanoseconds."""
    found = _TIME.fullmatch(text or "")
    return found is not None and int(found[1]) not in _NANOSECOND_YEARS


def _zone(time: Expression) -> str | None:
    return str(time.type.tz) if time.type and is_timestamp(time.type) and time.type.tz else None


def _step_ns(time: Expression) -> int:
    """Returns the smallest difference that a date or a timestamp can express."""
    return _UNIT_NS[time.type.unit] if time.type and is_timestamp(time.type) else DAY_NS


def _in_microseconds(time: Expression) -> Expression:
    return cast(time, pa.timestamp("us", _zone(time)))


def distant(operand: Expression) -> Expression:
    """Casts a string literal that is a time to microseconds, which cover the years 1 to 9999."""
    is_time = operand.has(is_string) and _TIME.fullmatch(operand.value or "")
    return _in_microseconds(operand) if is_time else operand


def unified(operands: Operands, has_distant: bool) -> Operands:
    """Prepares times that must get one common type. It casts them to the finer unit, because
    DataFusion would choose the coarser one."""
    # DataFusion fails when it estimates row counts for a cast to a date, so hide such casts.
    if sum(not it.is_constant for it in operands) > 1:
        operands = [hidden(it) if it.has(is_date) and not it.name else it for it in operands]
    if not any(it.has(is_timestamp) for it in operands):
        return operands
    # Use microseconds: one operand in nanoseconds would force that unit on all the others, and it
    # cannot hold distant years.
    if has_distant:
        operands = [_in_microseconds(it) if it.has(is_date) else distant(it) for it in operands]
    needed_ns = max(min(map(_needed_step_ns, operands)), _UNIT_NS["us"])
    finer = "ms" if needed_ns == _UNIT_NS["ms"] else "us"
    if any((it.has(is_timestamp) and not _zone(it)) or it.has(is_date) for it in operands):
        operands = [_beside_plain_time(it) for it in operands]

    def converted(time: Expression) -> Expression:
        """Casts a coarse time to the finer unit. `hidden` stops the optimizer from undoing that."""
        is_coarse = time.has(is_timestamp) and _step_ns(time) > needed_ns
        return hidden(cast(time, pa.timestamp(finer, _zone(time)))) if is_coarse else time

    return [converted(it) for it in operands]


def _beside_plain_time(time: Expression) -> Expression:
    """Prepares a time that is compared or combined with a time without a zone. The latter must be
    read as UTC, but DataFusion would read it in the zone of `time`."""
    if Trait.LOCAL_TIME in time.traits:
        return without_zone(time)
    return time if _zone(time) in _UTC or time.name else in_utc(time)


def _needed_step_ns(time: Expression) -> int:
    """Returns the precision that a time needs. A constant without fractional seconds counts as
    coarse. A column that is compared with it then needs no cast, so its statistics can prune
    files."""
    if time.value is not None:
        return 1 if "." in str(time.value) else DAY_NS
    return DAY_NS if Trait.CLOCK in time.traits else _step_ns(time)


def _is_span(operand: Expression) -> bool:
    return operand.has(is_interval) or operand.has(is_duration)


def length(span: Expression) -> Expression:
    """Returns an interval or a duration in the normal form in which comparisons are right."""
    return corrected("interval_length(CAST({} AS INTERVAL))", span, kind=INTERVAL)


def compared(operands: Operands) -> Operands:
    """Normalizes intervals for a comparison. Otherwise 25 hours would count as less than a day."""
    kinds = {it.type for it in operands if it.type != pa.null()}
    if None in kinds or not any(map(_is_span, operands)):
        return operands
    if len(kinds) == 1 and is_duration(*kinds):
        return operands
    return [length(it) if _is_span(it) or it.has(is_string) else it for it in operands]


def extreme(build: Callable[[Operands], Expression], spans: Operands) -> Expression:
    """Returns the shortest or longest interval, which `build` picks from (length, value) pairs."""
    pair = (
        "CASE WHEN {1} IS NOT NULL THEN named_struct('length', {0}, 'v', CAST({1} AS INTERVAL)) END"
    )
    chosen = build([corrected(pair, length(it), it) for it in spans])
    return corrected("get_field({}, 'v')", chosen)


def shifted(operands: Operands) -> Operands:
    """Prepares `time ± interval`. The time is cast to microseconds if its own unit might be too
    coarse for the interval."""
    spans = [it for it in operands if _is_span(it)]

    def prepared(operand: Expression) -> Expression:
        is_time = operand.has(is_date) or operand.has(is_timestamp)
        if spans and is_time and (step_ns := _step_ns(operand)) > _UNIT_NS["us"]:
            value = spans[0].value or (spans[0].is_constant and constant_value(spans[0].text))
            if not isinstance(value, pa.MonthDayNano) or value.nanoseconds % step_ns:
                return hidden(_in_microseconds(operand))
        return operand

    return [prepared(it) for it in operands]


def with_days(sign: str, left: Expression, right: Expression) -> Expression | None:
    """Returns a date plus or minus an integer number of days, or None for other types. It computes
    with integers, because an interval of that many days could overflow."""
    day, days = (right, left) if sign == "+" and left.has(is_integer) else (left, right)
    if day.type != pa.date32() or not days.has(is_integer):
        return None
    template = f"CAST(CAST(CAST({{}} AS INT) {sign} CAST({{}} AS BIGINT) AS INT) AS DATE)"
    return hidden(corrected(template, day, days, kind=day.type))


def total_of(field: str, span: Expression) -> Expression | None:
    """Returns the whole length of a duration in the unit `field`, or None for other types and
    fields. DataFusion's own calculation would overflow 32 bits."""
    field = field.lower().removesuffix("s")
    if span.type is None or not is_duration(span.type) or field not in ("epoch", *_FIELD_NS):
        return None
    step_ns = _UNIT_NS[span.type.unit]
    if field == "epoch":
        # Convert the whole seconds and the rest separately, because a double cannot hold all the
        # digits of the count.
        steps, count = 10**9 // step_ns, "CAST({0} AS BIGINT)"
        return corrected(f"({count} / {steps} + {count} % {steps} / {steps}e0)", span)
    count = f"CAST(CAST({{}} AS BIGINT) AS DECIMAL(20, 0)) * {step_ns} / {_FIELD_NS[field]}"
    return corrected(f"CAST({count} AS {'BIGINT' if field == 'nanosecond' else 'INT'})", span)


def in_utc(time: Expression) -> Expression:
    """Gives a timestamp the zone UTC, which DataFusion's now() and TIMESTAMPTZ lack."""
    if time.type is None or not is_timestamp(time.type):
        return time
    return replace(cast(time, pa.timestamp(time.type.unit, "UTC")), value=time.value)


def pinned(clock: Expression, now_ns: int, has_distant: bool) -> Expression:
    """Replaces a call such as now() by its value.

    DataFusion reads the clock for each plan, so the plan that chooses the files to read would see a
    different time than the plan that runs.
    """
    if clock.has(is_timestamp) and has_distant:
        text = f"arrow_cast({now_ns // 1000}, 'Timestamp(µs)')"
        clock = replace(clock, type=pa.timestamp("us"))
    elif clock.has(is_timestamp):
        text = f"arrow_cast({now_ns}, 'Timestamp(ns)')"
    elif clock.has(is_date):
        text = f"arrow_cast({now_ns // DAY_NS}, 'Date32')"
    elif clock.type == pa.time64("ns"):
        text = f"arrow_cast({now_ns % DAY_NS}, 'Time64(ns)')"
    else:  # The call is not valid.
        return clock
    return in_utc(replace(clock, text=text).marked(Trait.CORRECTED))


def at_time_zone(template: str, operands: Sequence[Expression], has_distant: bool) -> Expression:
    """Returns `time AT TIME ZONE zone`, which is an instant with that zone as its label."""
    time, result = operands[0], composed(f"({template})", operands)
    if _zone(time):
        # DataFusion would make a local time of an instant. Only a plain time gets the label.
        plain = composed(f"({template})", [cast(time, pa.timestamp("ns")), *operands[1:]])
        if plain.type and time.type:
            _check_zone(plain.type.tz)
            result = cast(
                time, pa.timestamp("us" if time.type.unit == "us" else "ns", plain.type.tz)
            )
    if result.type and (has_distant or Trait.LOCAL_TIME in time.traits):
        local = pa.timestamp("us" if has_distant else "ns", result.type.tz)
        result = cast(without_zone(time), local)
    is_instant = _zone(time) and Trait.LOCAL_TIME not in time.traits
    traits = result.traits | Trait.LOCAL_TIME if is_instant else result.traits & ~Trait.LOCAL_TIME
    # The optimizer would drop the conversion to the time zone.
    if not time.is_constant and not is_instant:
        result = hidden(result)
    return replace(result, traits=traits | Trait.CORRECTED)


def _check_zone(zone: str) -> None:
    """Raises InvalidArgument for an unknown zone, which a cast of an instant would not notice."""
    local = f"TIMESTAMP '2000-01-01 12:00:00' AT TIME ZONE {string_literal(zone)}"
    if constant_value(f"CAST({local} AS BIGINT)") is None:
        raise InvalidArgument(f"{zone!r} is not a time zone: use one such as 'Asia/Tokyo'")


def without_zone(time: Expression) -> Expression:
    """Converts the result of AT TIME ZONE to local time. A plain cast would give the UTC time."""
    if Trait.LOCAL_TIME not in time.traits or not _zone(time):
        return time
    local = corrected("to_local_time({})", time)
    return replace(local, traits=local.traits & ~Trait.LOCAL_TIME)
