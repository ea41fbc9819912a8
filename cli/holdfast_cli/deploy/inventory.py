"""The inventory: the daemons that `holdfast validate` expects to find in a cluster."""

from __future__ import annotations

from pathlib import Path

from pydantic import ValidationError

from holdfast.errors import ConfigInvalid
from holdfast_kvstore.settings.config_faults import config_faults
from holdfast_kvstore.settings.config_file import read_toml
from holdfast_kvstore.settings.config_section import ConfigSection

INVENTORY_FILE = "inventory.toml"
"""The name of the inventory file, which is beside the operator's context file."""


class Inventory(ConfigSection):
    """The `host:port` of each daemon."""

    metanodes: tuple[str, ...] = ()
    datanodes: tuple[str, ...] = ()
    gateways: dict[str, tuple[str, ...]] = {}  # noqa: RUF012 (pydantic copies defaults)


def read_inventory(path: Path) -> Inventory:
    """Reads an inventory file. Raises ConfigInvalid."""
    try:
        return Inventory.model_validate(read_toml(path, "inventory"))
    except ValidationError as error:
        raise ConfigInvalid(f"inventory {path}: {config_faults(error)}") from None
