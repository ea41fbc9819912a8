"""Formats durable capacity for `status`, `node list` and `doctor`."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from rich.text import Text

from holdfast_cli.output.console import human_bytes, percent, styled
from holdfast_proto import meta_pb2 as pb

DURABLE_COLUMNS = ("durable used", "durable capacity", "durable fill")
WARN_PERCENT = 80

_Listing = pb.StatusReply | pb.ListNodesReply
_ADD_CAPACITY = "add data nodes, or delete durable blocks or spaces"


@dataclass(frozen=True, slots=True)
class CapacityWarning:
    """A data node that refuses durable puts, or soon will."""

    found: str
    advice: str
    refuses_puts: bool

    @property
    def line(self) -> Text:
        color = "red" if self.refuses_puts else "yellow"
        return styled("warning:", color, f" {self.found}; {self.advice}")


def durable_cells(node: pb.NodeInfo) -> tuple[object, ...]:
    """Returns the cells of `DURABLE_COLUMNS`, or dashes if the node has no durable capacity."""
    used, capacity = node.load.durable_used_bytes, node.load.durable_capacity_bytes
    if not capacity:
        return ("-", "-", "-")
    fill = styled(percent(used, capacity), "yellow" if _is_low(node) else "")
    if node.durable_full:
        fill = styled("full", "red")
    return (human_bytes(used), human_bytes(capacity), fill)


def durable_summary(found: _Listing) -> str:
    """Describes the cluster's durable usage and capacity, including replicas and parity."""
    used, capacity = _totals(found)
    if not capacity:
        return "not reported by any data node"
    text = f"{human_bytes(used)} of {human_bytes(capacity)} used ({percent(used, capacity)})"
    unknown = sum(n.takes_durable and not n.load.durable_capacity_bytes for n in _present(found))
    return f"{text}, not reported by {unknown} of the data nodes" if unknown else text


def durable_warnings(found: _Listing) -> list[CapacityWarning]:
    """Returns the capacity warnings of all nodes, or none if there are no durable spaces."""
    if not found.durable_spaces:
        return []
    chunk_bytes = found.durable_chunk_bytes_max
    return [warning for node in _present(found) for warning in _warnings(node, chunk_bytes)]


def durable_lines(found: _Listing) -> list[Text]:
    """Returns the summary and warning lines, or none if there are no durable spaces."""
    if not found.durable_spaces:
        return []
    warnings = [warning.line for warning in durable_warnings(found)]
    return [styled(f"durable capacity: {durable_summary(found)}"), *warnings]


def durable_values(found: _Listing) -> dict[str, Any]:
    """Returns the durable capacity and its warnings as JSON values."""
    used, capacity = _totals(found)
    return {
        "spaces": found.durable_spaces,
        "used_bytes": used,
        "capacity_bytes": capacity,
        "full_nodes": [node.id for node in _present(found) if node.durable_full],
        "warnings": [f"{each.found}; {each.advice}" for each in durable_warnings(found)],
    }


def _warnings(node: pb.NodeInfo, chunk_bytes: int) -> Iterator[CapacityWarning]:
    load = node.load
    used, capacity = load.durable_used_bytes, load.durable_capacity_bytes
    amounts = f"{human_bytes(used)} of {human_bytes(capacity)}"
    if node.durable_full:
        yield CapacityWarning(
            f"node {node.id} is full ({amounts} of durable capacity) and refuses durable puts",
            _ADD_CAPACITY,
            refuses_puts=True,
        )
    elif _is_low(node):
        yield CapacityWarning(
            f"node {node.id} uses {percent(used, capacity)} of its durable capacity ({amounts})",
            _ADD_CAPACITY,
            refuses_puts=False,
        )
    # A node that joined or was reconfigured after a space was created can have a block size limit
    # that is too low for the space.
    if 0 < load.durable_block_bytes_max < chunk_bytes:
        yield CapacityWarning(
            f"node {node.id} stores blocks of at most {load.durable_block_bytes_max} bytes, and a "
            f"durable space needs {chunk_bytes}",
            "raise its `flash.size_mib` or `extent_mib`, or drain it",
            refuses_puts=True,
        )


def _is_low(node: pb.NodeInfo) -> bool:
    load = node.load
    return 0 < WARN_PERCENT * load.durable_capacity_bytes <= 100 * load.durable_used_bytes


def _present(found: _Listing) -> list[pb.NodeInfo]:
    """Returns the nodes that are not marked out. The load report of a node that is out is stale."""
    return [node for node in found.nodes if node.state != pb.NODE_STATE_OUT]


def _totals(found: _Listing) -> tuple[int, int]:
    """Returns the bytes used, and the capacity of the nodes that are eligible for placement."""
    nodes = _present(found)
    staying = [
        n for n in nodes if n.takes_durable and n.weight and n.state != pb.NODE_STATE_DRAINING
    ]
    return (
        sum(node.load.durable_used_bytes for node in nodes),
        sum(node.load.durable_capacity_bytes for node in staying),
    )
