"""The table property that says which records of a topic a table has."""

from __future__ import annotations

import json
from typing import Any

from pyiceberg.table.metadata import TableMetadata

from holdfast import TopicInfo
from holdfast.errors import FailedPrecondition
from holdfast_gateways.tables.topics import marks


class StoredOffsets:
    """The property in one version of a table. Raises FailedPrecondition if it cannot be used."""

    def __init__(self, metadata: TableMetadata, topic: TopicInfo) -> None:
        self._name = marks.offsets_property(topic.name)
        # The id distinguishes the topic from others of the same name, also in other clusters.
        self._own = {"id": f"{topic.id}-{topic.created_at_ms}"}
        self._own |= {"mode": "upsert"} if topic.table_mode == "upsert" else {}
        try:
            stored = json.loads(metadata.properties.get(self._name, "{}"))
            is_own = stored and stored["id"] == self._own["id"]
            offsets = [*map(int, stored["offsets"])] if is_own else []
        except (ValueError, LookupError, TypeError):
            raise FailedPrecondition(
                f"the table's property {self._name} is damaged: restore it, or remove it to "
                "append all of the topic's records again"
            ) from None
        if stored and (mode := stored.get("mode", "append")) != topic.table_mode:
            raise FailedPrecondition(
                f"the table was written with the table_mode {mode}: drop it, or name another table"
            )
        self.offsets = offsets + [0] * (topic.partitions - len(offsets))
        """The first offset of each partition that the table lacks."""
        self.notes: dict[str, Any] = dict(stored)
        """The whole property, which also has facts about the records of an upserted table."""

    def moved_to(self, offsets: list[int]) -> dict[str, str]:
        """Returns the property with other offsets, and with the current `notes`."""
        stored = self.notes | self._own | {"offsets": offsets}
        return {self._name: json.dumps(stored, separators=(",", ":"))}
