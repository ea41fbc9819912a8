"""Formats the traffic of a cluster or tenant for `holdfast top`."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from rich.console import Group, RenderableType
from rich.text import Text

from holdfast_cli.output.cache_curve import hit_rate_text, hit_rate_value
from holdfast_cli.output.console import (
    human_bytes,
    out,
    percent,
    rich_table,
    styled,
    table,
)
from holdfast_proto import activity_pb2 as pb
from holdfast_proto import meta_pb2 as meta

_BARS = "▁▂▃▄▅▆▇█"
_COLUMNS = ("READ", "WRITE", "REQ/S", "READ P99", "WRITE P99", "THROTTLED", "BUSY/S")
_TENANT_COLUMNS = ("TENANT", *_COLUMNS[:3], "HIT RATE", *_COLUMNS[3:])
_Table = tuple[Sequence[str], list[Sequence[object]]]


@dataclass(frozen=True, slots=True)
class Sample:
    """The data that one refresh of `holdfast top` shows."""

    tenant: str
    """The tenant whose activity is shown, or empty for the whole cluster."""
    activity: pb.ActivityReply
    tenants: Sequence[meta.TenantInfo] = ()
    nodes: Sequence[meta.NodeInfo] = ()


def as_values(sample: Sample) -> dict[str, Any]:
    """Returns a sample as JSON values."""
    tenants, nodes = sample.activity.tenants, sample.activity.nodes
    if sample.tenant:
        tenant_values = {sample.tenant: _values(sample.activity.now)}
    else:
        tenant_values = {it.name: _values(tenants[it.name]) for it in sample.tenants}
    return {
        "total": _values(sample.activity.now),
        "tenants": tenant_values,
        "nodes": {str(node.id): _values(nodes[node.id]) for node in sample.nodes},
    }


def _values(activity: pb.Activity) -> dict[str, float | None]:
    rates = activity.rates
    percentiles = ("read_p50_s", "read_p99_s", "write_p50_s", "write_p99_s")
    return {
        **{f"{it.name}_per_s": getattr(rates, it.name) for it in rates.DESCRIPTOR.fields},
        **{name: getattr(activity, name) or None for name in percentiles},
        "hit_rate": hit_rate_value(activity),
    }


def print_sample(sample: Sample) -> None:
    """Prints the tables of a sample in full."""
    for number, (columns, rows) in enumerate(_tables(sample)):
        if number and out.is_terminal:
            out.print()
        table(columns, rows)


def screen(sample: Sample, width: int, height: int) -> RenderableType:
    """Returns charts and tables, without the columns and rows that do not fit a terminal."""
    title = f"tenant {sample.tenant}" if sample.tenant else "cluster"
    parts: list[RenderableType] = [styled(f"Holdfast {title}", "bold", "   (q quits)")]
    parts += [_chart(name, sample.activity, width) for name in _CHARTS]
    tables = list(_tables(sample))
    lines = height - len(parts) - 2 * len(tables)
    for number, (columns, rows) in enumerate(tables):
        wanted_later = sum(len(later) for _, later in tables[number + 1 :])
        room = max(2, lines // (len(tables) - number), lines - wanted_later)
        shown = rows if len(rows) <= room else rows[: room - 1]
        parts += ["", _narrowed(columns, shown, width)]
        if len(shown) < len(rows):
            parts.append(styled(f"and {len(rows) - len(shown)} more", "dim"))
        lines -= min(room, len(rows))
    return Group(*parts)


def _narrowed(columns: Sequence[str], rows: list[Sequence[object]], width: int) -> RenderableType:
    for count in range(len(columns), 1, -1):
        fitted = rich_table(columns[:count], [row[:count] for row in rows])
        if fitted.width <= width:
            break
    return fitted


def _chart(name: str, activity: pb.ActivityReply, width: int) -> Text:
    value_of, text_of = _CHARTS[name]
    values = [value_of(it) for it in (*activity.history, activity.now)][-max(1, width - 44) :]
    peak = max(values)
    bars = "".join(_BARS[round(value / (peak or 1) * (len(_BARS) - 1))] for value in values)
    if not out.encoding.startswith("utf"):
        bars = ""
    now = f"{name:<9}{text_of(values[-1]):>13}  "
    return Text.assemble(now, (bars, "cyan"), (f"  peak {text_of(peak)}", "dim"), no_wrap=True)


def _tables(sample: Sample) -> Iterator[_Table]:
    activity = sample.activity
    if sample.tenant:
        yield _TENANT_COLUMNS, [_tenant_cells(sample.tenant, activity.now)]
        return
    tenants = sorted(sample.tenants, key=lambda it: (_rank(activity.tenants[it.name]), it.name))
    yield (
        (*_TENANT_COLUMNS, "MEMORY", "FLASH"),
        [(*_tenant_cells(it.name, activity.tenants[it.name]), *_usage(it.usage)) for it in tenants],
    )
    nodes = sorted(sample.nodes, key=lambda it: (_rank(activity.nodes[it.id]), it.id))
    yield (
        ("NODE", *_COLUMNS, "USED"),
        [
            (
                _node_name(node),
                *_cells(activity.nodes[node.id]),
                percent(node.load.used_bytes, node.load.capacity_bytes),
            )
            for node in nodes
        ],
    )


def _rank(activity: pb.Activity) -> tuple[float, float]:
    return -activity.rates.read_bytes - activity.rates.written_bytes, -activity.rates.requests


def _node_name(node: meta.NodeInfo) -> Text:
    name = f"{node.id} {node.host}".strip()
    if node.state == meta.NODE_STATE_UP:
        return styled(name)
    state = meta.NodeState.Name(node.state).removeprefix("NODE_STATE_").lower()
    return styled(f"{name} ({state})", "yellow" if state == "draining" else "red")


def _usage(usage: meta.TenantUsage) -> tuple[str, str]:
    return human_bytes(usage.memory_bytes), human_bytes(usage.flash_bytes)


def _tenant_cells(name: str, activity: pb.Activity) -> tuple[object, ...]:
    cells = _cells(activity)
    return name, *cells[:3], hit_rate_text(activity), *cells[3:]


def _cells(activity: pb.Activity) -> tuple[object, ...]:
    rates = activity.rates
    return (
        _rate(rates.read_bytes),
        _rate(rates.written_bytes),
        f"{rates.requests:.0f}",
        _latency(activity.read_p99_s),
        _latency(activity.write_p99_s),
        percent(min(rates.throttled, rates.requests), rates.requests),
        styled(f"{rates.busy:.0f}", "yellow" if rates.busy else ""),
    )


def _rate(nbytes: float) -> str:
    return f"{human_bytes(nbytes)}/s"


def _latency(seconds: float) -> str:
    if not seconds:
        return "-"
    return f"{seconds:.2f} s" if seconds >= 1 else f"{seconds * 1e3:.3g} ms"


_CHARTS: dict[str, tuple[Callable[[pb.Activity], float], Callable[[float], str]]] = {
    "read": (lambda it: it.rates.read_bytes, _rate),
    "write": (lambda it: it.rates.written_bytes, _rate),
    "requests": (lambda it: it.rates.requests, lambda it: f"{it:,.0f}/s"),
    "read p99": (lambda it: it.read_p99_s, _latency),
}
"""For each chart, a function that extracts its value and one that formats it."""
