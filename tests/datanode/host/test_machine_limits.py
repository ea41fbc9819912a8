from __future__ import annotations

import resource
from pathlib import Path

import pytest

from holdfast_datanode.config import DataNodeConfig, RdmaConfig, ServingConfig
from holdfast_datanode.host.machine_limits import (
    ServingLimits,
    check_memory,
    serving_limits,
)
from holdfast_kvstore.errors import ConfigInvalid, FailedPrecondition
from holdfast_kvstore.runtime.files import raise_descriptor_limit


def config_of(arena_mib: int, extent_mib: int = 16, connections: int | None = 16) -> DataNodeConfig:
    return DataNodeConfig(
        data_directory=Path("state"),
        members=("127.0.0.1:7300",),
        secret="env:SECRET",
        arena_mib=arena_mib,
        extent_mib=extent_mib,
        serving=ServingConfig(reactors=8, connections_max=connections),
    )


def test_an_arena_larger_than_the_memory_is_refused(tmp_path: Path) -> None:
    meminfo = tmp_path / "meminfo"
    meminfo.write_text("MemTotal:       2000000 kB\nMemAvailable:   1048576 kB\n")
    no_groups = tmp_path / "none"
    check_memory(config_of(arena_mib=1024), meminfo, no_groups, no_groups)
    with pytest.raises(FailedPrecondition, match="arena_mib is 1040, this machine has 1024 MiB"):
        check_memory(config_of(arena_mib=1040), meminfo, no_groups, no_groups)


def test_an_arena_larger_than_a_container_may_have_is_refused(tmp_path: Path) -> None:
    meminfo, own = tmp_path / "meminfo", tmp_path / "own"
    meminfo.write_text("MemAvailable:   1048576 kB\n")
    own.write_text("0::/\n")
    for name, text in {"max": 256 << 20, "current": 64 << 20, "stat": "inactive_file 0"}.items():
        (tmp_path / f"memory.{name}").write_text(f"{text}\n")
    check_memory(config_of(arena_mib=192), meminfo, tmp_path, own)
    with pytest.raises(FailedPrecondition, match="control group has 192 MiB available"):
        check_memory(config_of(arena_mib=208), meminfo, tmp_path, own)


def test_descriptors_that_the_machine_does_not_give_are_asked_for_by_number() -> None:
    with pytest.raises(ConfigInvalid, match=r"needs 16777504 file descriptors .* limit is 20000"):
        serving_limits(config_of(arena_mib=1 << 24, extent_mib=1), 20_000, None)


def test_the_soft_limit_of_open_files_is_raised_to_the_hard_one() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard - 1, hard))
        assert raise_descriptor_limit() == hard
        assert resource.getrlimit(resource.RLIMIT_NOFILE) == (hard, hard)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@pytest.mark.parametrize(
    ("descriptors", "spare_gib", "connections", "pairs"),
    [
        (262_144, 100, 65_536, 4096),
        (262_144, 20, 65_536, 2560),
        (262_144, 1, 32_768, 512),
        (32_768, 100, 23_296, 2912),
        (8192, 100, 1024, 512),
        (262_144, 0, 1024, 512),
    ],
)
def test_the_default_limits_follow_from_descriptors_and_memory(
    descriptors: int, spare_gib: int, connections: int, pairs: int
) -> None:
    config = config_of(arena_mib=64 << 10, connections=None)
    limits = serving_limits(config, descriptors, (64 + spare_gib) << 30)
    assert (limits.connections_max, limits.rdma_pairs_max) == (connections, pairs)


def test_configured_limits_hold_whatever_the_memory() -> None:
    config = config_of(arena_mib=64, connections=100_000)
    config = config.model_copy(update={"rdma": RdmaConfig(pairs_max=8)})
    assert serving_limits(config, 262_144, 64 << 20) == ServingLimits(8, 100_000, 8)
