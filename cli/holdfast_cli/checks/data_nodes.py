"""Checks that the data nodes installed on this host fit its memory, cores and drives."""

from __future__ import annotations

import contextlib
import os
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from holdfast.errors import ConfigInvalid
from holdfast_cli.checks.finding import Finding, fine, note, problem
from holdfast_cli.output.console import human_bytes
from holdfast_datanode.config import DataNodeConfig, is_missing_device, load_config
from holdfast_datanode.host.core_share import core_share
from holdfast_datanode.host.topology import Topology, parse_cores
from holdfast_kvstore.runtime.cores import default_reactors
from holdfast_kvstore.runtime.memory_room import meminfo
from holdfast_kvstore.settings.config_file import read_toml

_SUBJECT = "data nodes"
_USE_ROOT = "run `holdfast doctor` as root"
_USE_DRIVES = "list the host's `drives` in the cluster file, and run `holdfast init`"


@dataclass(frozen=True, slots=True)
class _Node:
    name: str
    config: DataNodeConfig
    cores: frozenset[int]
    """The cores on which the data node runs, or would run if it were started."""
    numa_node: int | None
    """The NUMA node of the data node's drive."""


def check_data_nodes(
    folder: Path, topology: Topology | None = None, proc: Path = Path("/proc")
) -> list[Finding]:
    """Checks the nodes whose `datanode*.toml` is in `folder`. Returns [] if there are none."""
    topology = topology or Topology()
    try:
        loaded = {file: _load(file) for file in _config_files(folder)}
    except OSError as error:
        return [note(_SUBJECT, f"could not be checked: {error}", _USE_ROOT)]
    if not loaded:
        return []
    configs = {file: it for file, it in loaded.items() if isinstance(it, DataNodeConfig)}
    online = topology.online_cores() or os.sched_getaffinity(0)
    running = dict(_affinities(proc))
    nodes = [
        _Node(
            file.stem,
            config,
            running.get(file.resolve()) or core_share(config.flash, online, topology).cores,
            topology.numa_node(config.flash.path) if config.flash.path else None,
        )
        for file, config in configs.items()
    ]
    found = [
        *(it for it in loaded.values() if isinstance(it, Finding)),
        *_check_memory(nodes, meminfo(proc / "meminfo").get("MemTotal"), topology),
        *_check_cores(nodes),
        *_check_drives(nodes, topology),
        *_check_numa(nodes, topology),
    ]
    return found or [fine(_SUBJECT, f"{len(nodes)} on this host, within its memory and cores")]


def _config_files(folder: Path) -> list[Path]:
    if not folder.is_dir():
        return []
    files = sorted(file for file in folder.iterdir() if file.match("datanode*.toml"))
    if not (folder / "install.env").exists():
        return files
    # The installer leaves the files of removed nodes behind, so use only those in install.env.
    installed = re.split(r"[\s=']", (folder / "install.env").read_text())
    return [file for file in files if file.name in installed]


def _load(file: Path) -> DataNodeConfig | Finding:
    try:
        flash = read_toml(file).get("flash")
        path = flash.get("path") if isinstance(flash, dict) else None
        if isinstance(path, str) and is_missing_device(Path(path)):
            found = f"the drive of {file.stem}, {path}, does not exist"
            return problem(_SUBJECT, found, "attach the drive, or correct its path")
        return load_config(file)
    except ConfigInvalid as error:
        advice = "correct that file" if os.access(file, os.R_OK) else _USE_ROOT
        return note(_SUBJECT, f"could not be checked: {error}", advice)


def _affinities(proc: Path) -> Iterator[tuple[Path, frozenset[int]]]:
    """Yields the configuration file and the cores of each running data node."""
    for process in proc.glob("[0-9]*"):
        with contextlib.suppress(OSError):  # The process has ended.
            command = os.fsdecode((process / "cmdline").read_bytes())
            if config := re.search(r"datanode\0--config[\0=]([^\0]+)", command):
                status = (process / "status").read_text(errors="replace")
                cores = parse_cores("".join(re.findall(r"Cpus_allowed_list:(.*)", status)))
                yield (process / "cwd" / config[1]).resolve(), cores


def _check_memory(
    nodes: Sequence[_Node], total_bytes: int | None, topology: Topology
) -> Iterator[Finding]:
    needed = sum(node.config.arena_bytes for node in nodes)
    if total_bytes is not None and needed >= total_bytes:
        found = f"their arenas take {human_bytes(needed)} of {human_bytes(total_bytes)} of memory"
        yield problem(_SUBJECT, found, "lower arena_mib")
        return
    for numa_node in sorted({node.numa_node for node in nodes if node.numa_node is not None}):
        needed = sum(node.config.arena_bytes for node in nodes if node.numa_node == numa_node)
        size = topology.memory_bytes(numa_node)
        if size is not None and needed >= size:
            yield note(
                _SUBJECT,
                f"the arenas for the drives of NUMA node {numa_node} take {human_bytes(needed)}, "
                f"but it has {human_bytes(size)}",
                "lower arena_mib, or the rest lies on another NUMA node",
            )


def _check_cores(nodes: Sequence[_Node]) -> Iterator[Finding]:
    for cores in dict.fromkeys(node.cores for node in nodes):
        confined = [node for node in nodes if node.cores <= cores]
        reactors = sum(
            node.config.serving.reactors or default_reactors(len(node.cores)) for node in confined
        )
        if reactors > len(cores):
            is_divided = all(node.config.flash.host_drives for node in confined)
            yield note(
                _SUBJECT,
                f"{_names(confined)}: {reactors} reactors share {len(cores)} of the cores",
                "lower serving.reactors, or use fewer nodes"
                if is_divided
                else f"lower serving.reactors, use fewer nodes, or {_USE_DRIVES}",
            )


def _check_drives(nodes: Sequence[_Node], topology: Topology) -> Iterator[Finding]:
    paths = [(node, node.config.flash.path.resolve()) for node in nodes if node.config.flash.path]
    for path, count in Counter(path for _, path in paths).items():
        if count > 1:
            names = _names([node for node, its in paths if its == path])
            yield problem(_SUBJECT, f"{names} have the same flash, {path}", "give each its own")
    users: dict[Path, list[_Node]] = {}
    for node, path in paths:
        for drive in topology.drives(path):
            users.setdefault(drive, []).append(node)
    for drive, sharing in sorted(users.items()):
        if len(sharing) > 1:
            found = f"{_names(sharing)} share the drive {drive.name}"
            yield note(_SUBJECT, found, "check that every drive is mounted; run one node on each")


def _check_numa(nodes: Sequence[_Node], topology: Topology) -> Iterator[Finding]:
    for node in nodes:
        near = None if node.numa_node is None else topology.cores(node.numa_node)
        if near and not node.cores <= near:
            yield note(
                _SUBJECT,
                f"{node.name} runs on cores outside its drive's NUMA node {node.numa_node}",
                "restart it, with a CPU affinity that includes that NUMA node"
                if node.config.flash.host_drives
                else _USE_DRIVES,
            )


def _names(nodes: Sequence[_Node]) -> str:
    return ", ".join(sorted(node.name for node in nodes))
