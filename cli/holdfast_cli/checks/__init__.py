"""The checks of `holdfast doctor`: one function for each subject, which returns findings."""

from holdfast_cli.checks.accounts import check_accounts
from holdfast_cli.checks.cluster import (
    check_connections,
    check_durable_capacity,
    check_problems,
    check_redundancy,
)
from holdfast_cli.checks.devices import (
    check_clock,
    check_direct_io,
    check_fuse,
    check_gpu,
    check_io_uring,
)
from holdfast_cli.checks.finding import Finding, Level
from holdfast_cli.checks.memory import check_huge_pages, check_limits, check_memory
from holdfast_cli.checks.network import check_ports, check_reachable
from holdfast_cli.checks.rdma import check_rdma
from holdfast_cli.checks.weak_data import check_weak_data

__all__ = [
    "Finding",
    "Level",
    "check_accounts",
    "check_clock",
    "check_connections",
    "check_direct_io",
    "check_durable_capacity",
    "check_fuse",
    "check_gpu",
    "check_huge_pages",
    "check_io_uring",
    "check_limits",
    "check_memory",
    "check_ports",
    "check_problems",
    "check_rdma",
    "check_reachable",
    "check_redundancy",
    "check_weak_data",
]
