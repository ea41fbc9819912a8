"""The volumes that are being changed by one command, or by commands that are applied together."""

from __future__ import annotations

from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.editor import VolumeEditor
from holdfast_metanode.state.namespace.slices import Slices
from holdfast_metanode.store.interface import Writer
from holdfast_proto import meta_pb2 as meta


class _SharedSlices(Slices):
    def begin_command(self, now_ms: int, grace_ms: int) -> None:
        self._now_ms, self.grace_ms, self.touched = now_ms, grace_ms, 0
        vars(self).pop("pages", None)  # The cache may hold pages of failed operations.


class OpenVolumes:
    """Buffers the records of volumes, their directories and tenants' usage until `save`."""

    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self.slices = _SharedSlices(writer, 0, 0)
        self.editors: dict[int, VolumeEditor] = {}
        self._usages: dict[int, meta.VolumeUsage] = {}

    def usage(self, tenant_number: int) -> meta.VolumeUsage:
        """Returns the usage of a tenant's volumes, in one record that all its editors update."""
        usage = self._usages.get(tenant_number)
        if usage is None:
            usage = self._usages[tenant_number] = catalog.usage_of(self._writer, tenant_number)
        return usage

    def save(self) -> None:
        for editor in self.editors.values():
            editor.save()
        for tenant_number in {editor.volume.tenant_number for editor in self.editors.values()}:
            catalog.put_usage(self._writer, tenant_number, self._usages[tenant_number])
