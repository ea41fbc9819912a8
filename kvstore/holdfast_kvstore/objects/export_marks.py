"""The properties in which exports and imports leave their progress on a volume."""

from __future__ import annotations

import re
from typing import NamedTuple

EXPORT_PREFIX = "holdfast.export."
"""The start of an export's property name, which continues with a hash of the export's URL."""
UNFINISHED_IMPORT = "holdfast.import"
_MARK = re.compile(r"time_ms=([0-9]{1,18}) max_age_s=([0-9]{1,18})")


class ExportMark(NamedTuple):
    """The time of an export, and the age at which the cluster reports it as overdue."""

    time_ms: int
    """The time of the newest exported snapshot, or of the first attempt if none has succeeded."""
    max_age_s: int

    def encode(self) -> str:
        return f"time_ms={self.time_ms} max_age_s={self.max_age_s}"

    @staticmethod
    def parse(text: str) -> ExportMark | None:
        """Parses a property's value. Returns None if it is malformed: tenants can edit it."""
        found = _MARK.fullmatch(text)
        return ExportMark(int(found[1]), int(found[2])) if found else None
