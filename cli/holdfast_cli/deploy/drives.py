"""Turns a host with `drives` into one data node for each drive."""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from dataclasses import replace
from pathlib import PurePosixPath

from holdfast.errors import ConfigInvalid
from holdfast_cli.deploy.cluster_file import (
    DATANODE,
    Service,
    Settings,
    expanded,
    located,
    merged,
)
from holdfast_cli.deploy.folder import OutputFolder
from holdfast_cli.deploy.hosts import folder_name
from holdfast_cli.deploy.node_configs import PLAIN_PATH, datanode_settings, setting
from holdfast_datanode.config import HOST_DRIVES_MAX, DataNodeConfig
from holdfast_kvstore.settings.config_file import read_toml
from holdfast_kvstore.settings.units import parse_size


def with_a_node_for_each_drive(services: Sequence[Service], folder: OutputFolder) -> list[Service]:
    """Returns the services with one data node for each drive of a host. Raises ConfigInvalid.

    Each drive gets a number, which determines its node's identity and ports. The numbers must never
    change, so they are saved in the output folder.
    """
    result: list[Service] = []
    known: dict[str, dict[str, int]] = folder.state.setdefault("drives", {})
    for service in services:
        with located(service):
            if service.role != DATANODE:
                result.append(service)
            elif "drives" in service.settings:
                if service.host not in known:
                    known[service.host] = _present_drive(service.host, folder)
                result += _nodes(service, known[service.host])
            else:
                _keep_single_drive(service, known.setdefault(service.host, {}))
                result.append(service)
    _check_ports(result, {it.host for it in services if "drives" in it.settings})
    return result


def _keep_single_drive(node: Service, numbers: dict[str, int]) -> None:
    """Records the drive of a host that has a single data node as drive number 0. The node then
    keeps its identity if the host's `drives` is set later."""
    path = setting(node.settings, "flash.path")
    if not isinstance(path, str):
        return
    drive = str(PurePosixPath(path))
    if numbers.get(drive):
        raise ConfigInvalid(f'{drive} has a node of its own: write drives = ["{drive}"]')
    for former in [it for it, number in numbers.items() if number == 0]:
        del numbers[former]
    numbers[drive] = 0


def _present_drive(host: str, folder: OutputFolder) -> dict[str, int]:
    """Returns {drive: 0} for a host that release 0.2.0 set up, and otherwise {}. That release saved
    no drive numbers, so the drive is read from the host's datanode.toml."""
    name = f"hosts/{folder_name(host)}/{DATANODE}.toml"
    if not (folder.path / name).exists():
        if name in folder.state.get("written", {}):
            raise ConfigInvalid(
                f"{folder.path / name} is missing, so the drive of the host's present node is "
                "unknown: run `holdfast init` once with its flash.path in place of drives"
            )
        return {}
    path = setting(read_toml(folder.path / name), "flash.path")
    return {} if path is None else {str(PurePosixPath(str(path))): 0}


def _nodes(host: Service, numbers: dict[str, int]) -> Iterator[Service]:
    shared = dict(host.settings)
    drives = _drives(shared.pop("drives"))
    for name in ("flash.path", "flash.host_drives"):
        if setting(shared, name) is not None:
            raise ConfigInvalid(f"drives sets {name} for each node: set only one of the two")
    if not isinstance(shared.get("flash", {}), dict):
        raise ConfigInvalid("flash must be a table")
    # Validate the settings first, because the calculations below rely on them.
    first = merged(shared, {"flash": {"path": drives[0]}})
    datanode_settings(replace(host, settings=first), [host.address])
    shared["arena_mib"] = _arena_mib(shared, len(drives))
    for drive in drives:
        number = numbers.setdefault(drive, len(numbers))
        own = merged(shared, {"flash": {"path": drive, "host_drives": drives}})
        node = replace(host, port=_port(host.port, number), number=number)
        yield replace(node, settings=merged(own, _distinct_settings(own, node)))


def _drives(value: object) -> list[str]:
    if not isinstance(value, list) or not all(isinstance(it, str) for it in value):
        raise ConfigInvalid('drives must be a list such as ["/dev/nvme[0-7]n1"]')
    drives = [_drive(path) for pattern in value for path in expanded(pattern.strip(), "drives")]
    if not 0 < len(drives) <= HOST_DRIVES_MAX:
        raise ConfigInvalid(f"drives must list 1 to {HOST_DRIVES_MAX} devices or files")
    for drive in drives:
        if drives.count(drive) > 1:
            raise ConfigInvalid(f"drives lists {drive} twice")
    return drives


def _drive(path: str) -> str:
    """Validates a drive's path, and returns the normalized form under which it is numbered."""
    if "," in path:
        advice = "put each drive in quotes of its own"
    elif not set(path).isdisjoint("[]{}*?"):
        advice = 'list each drive, or use one range of numbers, as in "/dev/nvme[0-7]n1"'
    elif path.endswith("/"):
        advice = f'name a device or a file, such as "{path}flash"'
    elif not PLAIN_PATH.fullmatch(path) or "/../" in f"{path}/" or path.startswith("//"):
        advice = 'it must be an absolute path without "..", spaces or special characters'
    else:
        return str(PurePosixPath(path))
    raise ConfigInvalid(f"drives lists {path!r}: {advice}")


def _arena_mib(settings: Settings, nodes: int) -> int:
    """Returns each node's share of the host's `arena_mib`, in whole arena extents."""
    extent = settings.get("extent_mib", DataNodeConfig.model_fields["extent_mib"].default)
    host_mib, extent_mib = (
        parse_size(it, "MiB") if isinstance(it, str) else int(it)
        for it in (settings["arena_mib"], extent)
    )
    if host_mib < nodes * extent_mib:
        raise ConfigInvalid(
            f"arena_mib is {host_mib} and is divided among {nodes} drives: it must be at least "
            f"{nodes * extent_mib}"
        )
    return host_mib // nodes // extent_mib * extent_mib


def _distinct_settings(settings: Settings, node: Service) -> Settings:
    """Returns the configured ports and paths, each made unique with the node's drive number."""

    def shifted(address: object) -> str:
        host, _, port = str(address).rpartition(":")
        return f"{host}:{_port(int(port), node.number) if int(port) else 0}"

    own: Settings = {}
    if "listen" in settings:
        own["listen"] = shifted(settings["listen"])
    if "rails" in settings:
        own["rails"] = [shifted(rail) for rail in settings["rails"]]
    if metrics := setting(settings, "metrics.listen"):
        own["metrics"] = {"listen": shifted(metrics)}
    for name in ("data_directory", "unix_path"):
        if name in settings and node.number:
            own[name] = f"{PurePosixPath(settings[name])}-{node.number}"
    return own


def _port(first: int, number: int) -> int:
    if first + number > 65_535:
        raise ConfigInvalid(f"port {first} leaves no room for a port for each drive: lower it")
    return first + number


def _check_ports(services: Sequence[Service], hosts: Container[str]) -> None:
    """Checks that no two daemons on one of `hosts` use the same port. Metrics ports count too."""
    users: dict[tuple[str, str], Service] = {}
    for service in (it for it in services if it.host in hosts):
        metrics = (setting(service.settings, it) for it in ("metrics.listen", "metrics_listen"))
        addresses = (service.port, service.settings.get("listen"), *metrics)
        for port in (str(it).rpartition(":")[2] for it in addresses if it):
            other = users.setdefault((service.host, port), service)
            if other is not service and port != "0":
                raise ConfigInvalid(
                    f"{other} and {service} both use port {port}; each drive takes the next port "
                    "after `port` and after those of `listen` and `metrics.listen`"
                )
