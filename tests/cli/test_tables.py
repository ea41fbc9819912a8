"""Tables for people: nothing is cut, however narrow the terminal."""

from __future__ import annotations

import io

import pytest
from rich.console import Console

from holdfast_cli.commands.cluster.status import terminal_view
from holdfast_cli.output.console import rich_table
from holdfast_cli.output.nodes import MEMBER_COLUMNS, NODE_COLUMNS, member_rows, node_rows
from holdfast_proto import meta_pb2 as pb

ADDRESS = "storage-node-17.example.net:7400"
NODES = [
    pb.NodeInfo(
        id=number,
        state=pb.NODE_STATE_DRAINING,
        tcp_address=ADDRESS,
        host="storage-node-17",
        groups=133,
        groups_to_move=7,
        load=pb.NodeLoad(used_bytes=3 << 30, capacity_bytes=64 << 30, blocks=123456, hits=9),
    )
    for number in (1, 12)
]


def shown(columns: tuple[str, ...], rows: list[tuple[object, ...]], width: int) -> list[str]:
    """Lines on a terminal of that width."""
    file = io.StringIO()
    console = Console(
        file=file, width=width, force_terminal=True, color_system=None, soft_wrap=True
    )
    console.print(rich_table(columns, rows))
    return file.getvalue().splitlines()


@pytest.mark.parametrize("width", [40, 80, 100, 200])
def test_a_narrow_table_of_nodes_cuts_nothing(width: int) -> None:
    lines = shown(NODE_COLUMNS, node_rows(NODES), width)
    text = "\n".join(lines)
    assert text.count(ADDRESS) == text.count("draining") == text.count("64.0 GiB") == 2
    assert text.count("123456") == 2
    assert "\u2026" not in text
    assert max(map(len, lines)) <= max(width, len(ADDRESS) + 20)


def test_a_wide_terminal_shows_a_line_a_node() -> None:
    assert len(shown(NODE_COLUMNS, node_rows(NODES), 200)) == 3


def test_80_columns_show_id_state_and_address_in_the_first_line_of_a_node() -> None:
    lines = shown(NODE_COLUMNS, node_rows(NODES), 80)
    (first,) = [line for line in lines if line.startswith("12 ")]
    assert first.split()[:3] == ["12", "draining", ADDRESS]


def test_a_cell_longer_than_the_terminal_stands_whole_on_a_line_of_its_own() -> None:
    command = "run `echo madvise | sudo tee /sys/kernel/mm/transparent_hugepage/shmem_enabled`"
    lines = shown(("subject", "", "found", "what to do"), [("a", "note", "off", command)], 60)
    assert f"    what to do: {command}" in lines


def test_members_fit_in_80_columns() -> None:
    member = pb.MemberStatus(id=1, address="10.100.100.100:7300", match_index=1 << 40)
    assert all(len(line) <= 80 for line in shown(MEMBER_COLUMNS, member_rows([member]), 80))


def status_lines(found: pb.StatusReply) -> list[str]:
    file = io.StringIO()
    Console(file=file, width=80, force_terminal=True, color_system=None).print(
        terminal_view(found, 80)
    )
    return file.getvalue().splitlines()


def test_status_has_one_line_for_each_node_in_80_columns() -> None:
    members = [
        pb.MemberStatus(id=1, address=ADDRESS, leader=True, reachable=True),
        pb.MemberStatus(id=2, address=ADDRESS),
    ]
    lines = status_lines(
        pb.StatusReply(cluster_id=bytes(16), leader_id=1, members=members, nodes=NODES)
    )
    assert max(map(len, lines)) <= 80
    assert ["2", ADDRESS, "unreachable", "0", "no"] in [line.split() for line in lines]
    assert " ".join(lines[-1].split()) == "12 draining storage-node-17 3.0 GiB 64.0 GiB 7 0"


def test_80_columns_show_the_versions_during_an_upgrade() -> None:
    found = pb.StatusReply(nodes=NODES)
    found.nodes[0].load.version = "0.3.0"
    found.gateways.add(protocol="s3", gateway={"address": ADDRESS}, version="0.3.0")
    lines = status_lines(found)
    assert {"version 0.3.0 on data nodes 1", "version unknown on data nodes 12"} <= set(lines)
    assert lines[-1].split() == ["s3", ADDRESS, "0.3.0"]
    found.nodes[1].load.version = "0.3.0"
    assert "version 0.3.0 on all nodes" in status_lines(found)


@pytest.mark.parametrize(
    ("host", "text"),
    [("gpu[/x]", "gpu[/x]"), ("[red]:smile:", "[red]:smile:"), ("a\x1b[2J\n", "a\\x1b[2J\\n")],
)
def test_a_host_name_is_shown_as_text(host: str, text: str) -> None:
    assert text in status_lines(pb.StatusReply(nodes=[pb.NodeInfo(host=host)]))[-1]
