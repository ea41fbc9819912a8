"""Hit rates and a tenant's hit rate curve, as text and as JSON values."""

from __future__ import annotations

import math

from holdfast_cli.output.console import fields_of, human_bytes, percent
from holdfast_proto import cache_pb2 as pb
from holdfast_proto.activity_pb2 import Activity
from holdfast_proto.meta_pb2 import StatusReply

COLUMNS = ("cache size", "of today", "hit rate", "")
_BAR_CELLS = 30


def hit_rate_value(message: pb.CacheTraffic | Activity | StatusReply) -> float | None:
    """Returns the hit rate, or None if there were no recent prompts."""
    return message.hit_rate if message.HasField("hit_rate") else None


def hit_rate_text(message: pb.CacheTraffic | Activity | StatusReply) -> str:
    """Returns the hit rate as a percentage, or a dash."""
    return percent(message.hit_rate, message.HasField("hit_rate"))


def curve_rows(report: pb.CacheReport, *, with_bars: bool) -> list[tuple[str, ...]]:
    """Returns a row for each cache size that is today's size times a power of two."""
    rows: list[tuple[str, ...]] = []
    for point in (it for it in report.curve if math.log2(it.scale).is_integer()):
        bar = "█" * round(_BAR_CELLS * point.hit_rate) if with_bars else ""
        measured = hit_rate_text(report.traffic)
        note = f" today, measured {measured}" if point.scale == 1 else ""
        scale = f"{point.scale:g}x" if point.scale >= 1 else f"1/{1 / point.scale:g}"
        cells = human_bytes(point.size_bytes), scale, percent(point.hit_rate, 1)
        rows.append((*cells, (bar + note).lstrip()))
    return rows


def curve_notes(report: pb.CacheReport) -> list[str]:
    """Returns sentences that describe the data behind the curve, or why there is no curve."""
    traffic, size = report.traffic, human_bytes(report.size_bytes)
    basis = (
        "what its quota allows" if report.is_size_quota else "what it holds plus the free capacity"
    )
    notes = [f"The cache of tenant {report.tenant} has {size} today: {basis}."]
    if not traffic.HasField("hit_rate"):
        return [*notes, "There is no curve, because clients have looked up no prompts recently."]
    notes.append(
        f"Its prompts had {traffic.prompt_blocks:,} blocks in about the last "
        f"{_duration(report.window_s)}, with a hit rate of {hit_rate_text(traffic)}."
    )
    if report.eviction_ages:
        age = _duration(report.eviction_age_median_s)
        notes.append(f"Half of the evicted blocks had been unused for less than {age}.")
    if not report.curve:
        return [*notes, "There are too few samples for a curve: try again after more traffic."]
    sampled = _duration(report.sampled_s)
    return [*notes, f"Sampling began {sampled} ago. Older blocks that were evicted count as new."]


def report_values(report: pb.CacheReport) -> dict[str, object]:
    """Returns the whole report as JSON values."""
    return {
        **fields_of(report, "tenant window_s size_bytes is_size_quota sampled_s"),
        "traffic": _traffic_values(report.traffic),
        "curve": [fields_of(it, "scale size_bytes hit_rate") for it in report.curve],
        "eviction_ages": [fields_of(it, "age_s blocks") for it in report.eviction_ages],
        "eviction_age_median_s": report.eviction_age_median_s if report.eviction_ages else None,
        "spaces": {name: _traffic_values(it) for name, it in report.spaces.items()},
    }


def _traffic_values(traffic: pb.CacheTraffic) -> dict[str, object]:
    return {
        **fields_of(traffic, "prompt_blocks hit_blocks"),
        **fields_of(traffic, "read_blocks stored_blocks memory_bytes flash_bytes"),
        "hit_rate": hit_rate_value(traffic),
    }


def _duration(seconds: float) -> str:
    for unit_s, unit in ((86_400, "days"), (3600, "h"), (60, "min")):
        if seconds >= 2 * unit_s:
            return f"{seconds / unit_s:.0f} {unit}"
    return f"{max(1, seconds):.0f} s"
