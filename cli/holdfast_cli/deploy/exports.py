"""The scheduled exports of `cluster.toml`, each of which becomes a systemd timer on one host."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import typer

from holdfast.errors import ConfigInvalid, InvalidArgument
from holdfast.exports import KEEP_DEFAULT, KEEP_MAX, check_url
from holdfast_cli.deploy.cluster_file import Service, Settings, check_keys, located, section_of
from holdfast_cli.deploy.node_configs import HEADER
from holdfast_kvstore.objects.names import check_volume_name
from holdfast_kvstore.settings.config_file import read_toml
from holdfast_kvstore.settings.option_parsers import duration

TEMPLATE = "holdfast-export@.service"
_PLAIN_URL = re.compile(r"[\w@+=:,./-]+", re.ASCII)
"""A URL that needs no quoting in a unit or an environment file."""
_HIDDEN_URL = re.compile(r"file:///+(home|root|run/user|var/lib/holdfast)(/|\Z)")


@dataclass(frozen=True, slots=True)
class ScheduledExport:
    """One section `[export.NAME]`."""

    name: str
    host: str
    volume: str
    url: str
    every_s: int
    max_age_s: int
    keep: int

    @property
    def timer(self) -> str:
        return f"holdfast-export@{self.name}.timer"

    @property
    def folders(self) -> list[str]:
        """The local folder that a file:// URL names, as a list. It is empty for other URLs."""
        return [self.url.removeprefix("file://")] if self.url.startswith("file://") else []

    def files(self, members: Sequence[str]) -> dict[str, bytes]:
        """Returns the export's files for the host's folder, except for the service template."""
        words = (
            f"{self.volume} {self.url} --keep={self.keep} --max-age={self.max_age_s}s "
            f"--address={','.join(members)} --ca-cert=/etc/holdfast/ca.pem"
        )
        files = {
            f"export-{self.name}.env": f'OPTIONS="{words}"\n',
            f"systemd/{self.timer}": (
                f"[Unit]\nDescription=Holdfast export {self.name}\n\n"
                f"[Timer]\nOnActiveSec=1min\nOnUnitInactiveSec={self.every_s}s\n\n"
                "[Install]\nWantedBy=timers.target\n"
            ),
        }
        for folder in self.folders:
            files[f"systemd/holdfast-export@{self.name}.service.d/storage.conf"] = (
                f"[Unit]\nRequiresMountsFor={folder}\n[Service]\nReadWritePaths={folder}\n"
            )
        return {name: (HEADER + text).encode() for name, text in files.items()}


def read_exports(path: Path, services: Sequence[Service]) -> list[ScheduledExport]:
    """Returns the exports that the cluster file lists. Raises ConfigInvalid."""
    exports: dict[str, ScheduledExport] = {}
    with located("[export]"):
        sections = section_of(read_toml(path, "cluster file").get("export", {}))
    for name, section in sections.items():
        with located(f"[export.{name}]"):
            try:
                export = _export(name, section_of(section))
            except InvalidArgument as error:
                raise ConfigInvalid(error.message) from None
            if export.host not in {service.host for service in services}:
                raise ConfigInvalid("host must be one of the hosts of the nodes or gateways")
            if (other := exports.setdefault(export.url, export)) is not export:
                raise ConfigInvalid(f"[export.{other.name}] has the same url: each needs its own")
    return list(exports.values())


def _export(name: str, section: Settings) -> ScheduledExport:
    check_keys(section, ("host", "volume", "url", "every", "max_age", "keep"), "setting")
    check_volume_name("export", name)
    check_volume_name("volume", volume := section.get("volume", name))
    url, keep = str(section.get("url", "")), section.get("keep", KEEP_DEFAULT)
    check_url(url)
    if not _PLAIN_URL.fullmatch(url):
        raise ConfigInvalid("url must be one word, without special characters")
    if _HIDDEN_URL.match(url):
        raise ConfigInvalid(
            "url must be outside /home, /root, /run/user and /var/lib/holdfast, which the "
            "export's unit cannot see"
        )
    if type(keep) is not int or not 1 <= keep <= KEEP_MAX:
        raise ConfigInvalid(f"keep must be a whole number from 1 to {KEEP_MAX}")
    every_s = _seconds("every", section.get("every", "1d"), 60)
    max_age_s = _seconds("max_age", section.get("max_age", 2 * every_s), every_s + 1)
    host = str(section.get("host", "")).lower()
    return ScheduledExport(name, host, volume, url.rstrip("/"), every_s, max_age_s, keep)


def _seconds(key: str, value: object, least_s: int) -> int:
    try:
        return int(duration(least_s)(str(value)))
    except (typer.BadParameter, OverflowError):
        raise ConfigInvalid(f'{key} must be a time such as "6h", of at least {least_s} s') from None
