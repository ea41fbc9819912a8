"""Iceberg tables in a volume, for the catalog and the SQL gateway. It needs the extra `tables`.

Every call is made with the caller's own key. docs/reference/formats.md describes the files.
"""

from holdfast_gateways.tables.corrections import failed_probes
from holdfast_gateways.tables.file_io import VolumeFileIO
from holdfast_gateways.tables.maintenance import MaintenanceReport, maintain_table
from holdfast_gateways.tables.table_state import TableState
from holdfast_gateways.tables.warehouse import Warehouse

__all__ = [
    "MaintenanceReport",
    "TableState",
    "VolumeFileIO",
    "Warehouse",
    "failed_probes",
    "maintain_table",
]
