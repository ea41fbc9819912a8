"""The volumes that one command, or several of a group, are changing."""

from __future__ import annotations

from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.editor import VolumeEditor
from holdfast_metanode.state.namespace.slices import Slices
from holdfast_metanode.store.interface import Writer
from holdfast_proto import meta_pb2 as meta


class _SharedSlices(Slices):
    def begin_command(self, now_ms: int, grace_ms: int) -> None:
        self._now_ms, self.grace_ms, self.touched = now_ms, grace_ms, 0
        vars(self).pop("pages", None)  # It may hold the drafts of operations that failed.


class OpenVolumes:
    """Holds the records of volumes, of their directories and of usage back until `save`."""

    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self.slices = _SharedSlices(writer, 0, 0)
        self.editors: dict[int, VolumeEditor] = {}
        """By the id of the volume."""
        self._usages: dict[int, meta.VolumeUsage] = {}

    def usage(self, tenant_number: int) -> meta.VolumeUsage:
        """Returns what a tenant's volumes hold. All of its editors count in this one record."""
        usage = self._usages.get(tenant_number)
        if usage is None:
            usage = self._usages[tenant_number] = catalog.usage_of(self._writer, tenant_number)
        return usage

    def save(self) -> None:
        """Writes what was held back."""
        for editor in self.editors.values():
            editor.save()
        for tenant_number in {editor.volume.tenant_number for editor in self.editors.values()}:
            catalog.put_usage(self._writer, tenant_number, self._usages[tenant_number])
