"""Reads `cluster.toml`, which lists the hosts of each role and their settings."""

from __future__ import annotations

import difflib
import ipaddress
import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from holdfast.errors import ConfigInvalid
from holdfast.local_cluster.gateway_kinds import GATEWAYS, SITE_GATEWAY
from holdfast_kvstore.policies import LIMITS
from holdfast_kvstore.settings.addresses import is_loopback
from holdfast_kvstore.settings.config_file import read_toml

METANODE, DATANODE = "metanode", "datanode"
_PORTS = {METANODE: 7300, DATANODE: 7400, **{name: one.port for name, one in GATEWAYS.items()}}
_LABEL = r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?"
_DNS_NAME = re.compile(rf"({_LABEL}\.)*(?![0-9]+\Z){_LABEL}")
_RANGE = re.compile(r"([^\[\]]*)\[([0-9]{1,6})-([0-9]{1,6})\]([^\[\]]*)")
_RELEASE_CHARACTERS_MAX = 40
"""The length limit of a Helm release's name, which leaves room for the chart's suffixes."""

Settings = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Service:
    """One daemon on one host."""

    role: str
    """`metanode`, `datanode`, or the name of a gateway."""
    host: str
    port: int
    names: tuple[str, ...]
    """Further names that its certificate covers, such as that of a load balancer."""
    settings: Settings
    """Settings of the daemon's configuration, or options of the gateway's command."""
    number: int = 0
    """Distinguishes the data nodes of a host that has several drives."""

    @property
    def address(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def stem(self) -> str:
        if self.number:
            return f"{self.role}-{self.number}"
        return f"gateway-{self.role}" if self.role in GATEWAYS else self.role

    def __str__(self) -> str:
        if self.number:
            return f"[{self.role}] host {self.host}, node {self.number}"
        return f"[{self.stem.replace('-', '.')}] host {self.host}"


@dataclass(frozen=True, slots=True)
class Release:
    """A release of the Helm chart."""

    name: str
    namespace: str
    domain: str
    gateway_names: tuple[str, ...]


@contextmanager
def located(where: object) -> Iterator[None]:
    """Prefixes the message of a ConfigInvalid raised in the block with `where`."""
    try:
        yield
    except ConfigInvalid as error:
        raise ConfigInvalid(f"{where}: {error.message}") from None


def read_cluster_file(path: Path) -> list[Service] | Release:
    """Returns the daemons that the file lists, or its Helm release. Raises ConfigInvalid."""
    values = read_toml(path, "cluster file")
    with located(path):
        check_keys(values, (METANODE, DATANODE, "gateway", "export", "kubernetes"), "section")
        if "kubernetes" in values:
            if len(values) > 1:
                raise ConfigInvalid(
                    "[kubernetes] must be the only section: the chart's values describe the nodes"
                )
            with located("[kubernetes]"):
                return _release(section_of(values["kubernetes"]))
        services: list[Service] = []
        for role in (METANODE, DATANODE):
            if role not in values:
                raise ConfigInvalid(f'section [{role}] is missing: add it, with hosts = ["..."]')
            with located(f"[{role}]"):
                services += _services(role, section_of(values[role]))
        with located("[gateway]"):
            gateways = section_of(values.get("gateway", {}))
            check_keys(gateways, GATEWAYS, "gateway")
        for role, section in gateways.items():
            with located(f"[gateway.{role}]"):
                services += _services(role, section_of(section))
        if sum(service.role == SITE_GATEWAY.name for service in services) > 1:
            raise ConfigInvalid("[gateway.site]: a site has one gateway, so list one host")
        _check_addresses(services)
    return services


def merged(base: Mapping[str, Any], overrides: Mapping[str, Any]) -> Settings:
    """Returns `base` with `overrides` applied; nested tables are merged."""
    result = dict(base)
    for key, value in overrides.items():
        are_tables = isinstance(value, dict) and isinstance(base.get(key), dict)
        result[key] = merged(base[key], value) if are_tables else value
    return result


def is_ip_address(host: str) -> bool:
    """Whether a host is given by its address instead of its name."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def section_of(value: object) -> Settings:
    """Returns `value` if it is a TOML table, and raises ConfigInvalid otherwise."""
    if not isinstance(value, dict):
        raise ConfigInvalid("it must be a section, with its name in single brackets")
    return value


def check_keys(table: Settings, known: Collection[str], what: str) -> None:
    """Raises ConfigInvalid for an unknown key in `table`, and suggests the closest known one."""
    for key in table:
        if key not in known:
            close = difflib.get_close_matches(key.lower(), known, 1)
            hint = f"did you mean {close[0]}?" if close else f"use {', '.join(known)}"
            raise ConfigInvalid(f"{key!r} is not a known {what}: {hint}")


def _services(role: str, section: Settings) -> Iterator[Service]:
    shared = dict(section)
    entries = shared.pop("hosts", None)
    if not isinstance(entries, list) or not entries:
        raise ConfigInvalid('hosts must list at least one host, such as hosts = ["10.0.0.1"]')
    for entry in entries:
        own = dict(entry) if isinstance(entry, dict) else {"address": entry}
        pattern = own.pop("address", None)
        if not isinstance(pattern, str):
            raise ConfigInvalid(
                'each of hosts must be text in quotes, or a table such as {address = "10.0.0.1"}'
            )
        settings = merged(shared, own)
        port = settings.pop("port", _PORTS[role])
        if type(port) is not int or not 0 < port < 65_536:
            raise ConfigInvalid(f"port is {port!r}, it must be a whole number from 1 to 65535")
        names = _names("names", settings.pop("names", []))
        for host in expanded(pattern.strip(), "hosts"):
            yield Service(role, _host(host), port, names, settings)


def expanded(pattern: str, what: str) -> list[str]:
    """Expands `gpu[08-10]` to gpu08, gpu09 and gpu10."""
    found = _RANGE.fullmatch(pattern)
    if found is None:
        return [pattern]
    prefix, first, last, suffix = found.groups()
    numbers = range(int(first), int(last) + 1)
    if not 0 < len(numbers) <= LIMITS.nodes_max:
        raise ConfigInvalid(f"the range {pattern!r} must cover 1 to {LIMITS.nodes_max} {what}")
    return [f"{prefix}{number:0{len(first)}}{suffix}" for number in numbers]


def _host(text: str) -> str:
    host = text.strip().lower().removesuffix(".")
    bare = host[1:-1] if host.startswith("[") and host.endswith("]") else host
    if is_ip_address(bare) and "%" not in bare:
        if ipaddress.ip_address(bare).is_unspecified:
            raise ConfigInvalid(f"{text!r} is not an address that other machines can connect to")
        return str(ipaddress.ip_address(bare))
    if _DNS_NAME.fullmatch(host) and len(host) <= 253:
        return host
    hint = ""
    if re.search(r"[,;\s]", host):
        hint = ": put each host in quotes of its own"
    elif re.search(r":[0-9]+\Z", host):
        hint = ": leave the port out, and set `port` instead"
    raise ConfigInvalid(f"{text!r} is not a host name or an IP address{hint}")


def _names(key: str, value: object) -> tuple[str, ...]:
    if not isinstance(value, list) or not all(isinstance(name, str) for name in value):
        raise ConfigInvalid(f'{key} must be a list such as ["storage.example.com"]')
    return tuple(f"*.{_host(name[2:])}" if name[:2] == "*." else _host(name) for name in value)


def _check_addresses(services: list[Service]) -> None:
    roles: set[tuple[str, str]] = set()
    addresses: dict[str, Service] = {}
    for service in services:
        if (service.role, service.host) in roles:
            raise ConfigInvalid(f"{service} is listed twice")
        roles.add((service.role, service.host))
        if (other := addresses.setdefault(service.address, service)) is not service:
            raise ConfigInvalid(f"{other} and {service} both use port {service.port}")
    local = [service for service in services if is_loopback(service.host)]
    if 0 < len(local) < len(services):
        raise ConfigInvalid(f"{local[0]} is a loopback address, which the other hosts cannot reach")


def _release(section: Settings) -> Release:
    defaults = {"release": "holdfast", "namespace": "holdfast", "domain": "cluster.local"}
    check_keys(section, (*defaults, "gateway_names"), "setting")
    values = defaults | section
    for key in defaults:
        form = _DNS_NAME if key == "domain" else _LABEL
        if not isinstance(values[key], str) or not re.fullmatch(form, values[key]):
            raise ConfigInvalid(f"{key} is {values[key]!r}, it must be a DNS name in lower case")
    if len(values["release"]) > _RELEASE_CHARACTERS_MAX:
        raise ConfigInvalid(f"release is longer than {_RELEASE_CHARACTERS_MAX} characters")
    names = _names("gateway_names", section.get("gateway_names", []))
    return Release(values["release"], values["namespace"], values["domain"], names)
