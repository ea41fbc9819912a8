"""The real client and state machine in one process, with chunks in a dict and a manual clock.

Garbage collection runs only when a test asks for a step, so a test can look between any two steps.
"""

import os
from collections import Counter
from contextlib import nullcontext
from types import SimpleNamespace

import holdfast
from holdfast._volumes.namespace import Namespace
from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_kvstore.objects.extents import slice_ids
from holdfast_kvstore.objects.slices import CHUNK_BYTES, chunk_key, slice_id_of
from holdfast_metanode.commands.files.batch import set_error
from holdfast_metanode.commands.volumes.collect_garbage import has_work
from holdfast_metanode.state import tables
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.catalog import settings_of
from holdfast_metanode.state.namespace.extent_pages import is_paged, unpack_pointers
from holdfast_metanode.state.namespace.layer_sweep import HiddenRowScan
from holdfast_metanode.state.namespace.reads import Reads
from holdfast_metanode.state.namespace.rows import extents_in, is_indexed
from holdfast_metanode.state.namespace.slices import due_slices, find_slice
from holdfast_metanode.upgrade.rules import LEVEL_MAX
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from holdfast_proto import namespace_pb2 as ns
from tests.support.metanode.accounts import check_accounts
from tests.support.metanode.rig import MachineRig

GRACE_MS = 3_600_000


class InProcess(Namespace):
    """Stands for a cluster. `DictTransfer` must take the place of `Transfer`."""

    def __init__(self, store=None, level=LEVEL_MAX):
        metadata = SimpleNamespace(numbered=nullcontext)
        session = SimpleNamespace(
            timeouts=holdfast.Timeouts(), metadata=metadata, check_usable=bool, cluster_id=b""
        )
        session.require_clone_calls = bool
        super().__init__(session)
        self.chunks = {}
        self.rig = rig = MachineRig(store)
        rig.apply(raise_level=records.RaiseLevel(level=level))
        node = rig.join(takes_durable=True)
        rig.apply(
            set_node_state=records.SetNodeState(node=node, incarnation=1, state=meta.NODE_STATE_UP)
        )
        self.principal = records.Principal(tenant_number=rig.create_tenant().number)

    def volume(self, name, create=False, **settings):
        request = ns.VolumeRequest(name=name, **settings)
        return holdfast.Volume(self, self._manage("Create" if create else "Describe", request))

    def id_of(self, volume):
        return self._manage("Describe", ns.VolumeRequest(name=volume.name)).id

    def delete_volume(self, name, force=False):
        self._manage("Delete", ns.VolumeRequest(name=name, force=force))

    def space(self, number):
        with self.rig.machine.view() as view:
            tenant = view.tenant_of_number(self.principal.tenant_number)
            spec = SpaceSpec.decode(view.space_of_number(tenant, number).spec)
        return SimpleNamespace(redundancy=str(spec.redundancy))

    def call(self, method, request):
        name = method.path.rpartition("/")[2]
        if name == "Write":
            return self.apply_batch(request.operations)
        if name == "CheckCopy":  # There are no sites, and so no policies.
            return request
        if name == "MergeVolume":
            batch = records.WriteFiles(principal=self.principal, grace_ms=GRACE_MS)
            batch.seed = os.urandom(16)
            self.rig.now_ms += 1000
            return self.rig.apply(
                merge_volume=records.MergeCommand(batch=batch, request=request)
            ).merge
        if name != "Read":
            return self._manage(name.removesuffix("Volume"), request)
        reply = ns.BatchResults(grace_ms=GRACE_MS)
        with self.rig.store.read() as reader:
            reads = Reads(reader, Caller.of(reader, self.principal, self.rig.now_ms))
            for operation in request.operations:
                try:
                    reads.run(operation, reply.results.add())
                except holdfast.HoldfastError as error:
                    set_error(reply.results[-1], error)
        return reply

    def apply_batch(self, operations, **options):
        batch = records.WriteFiles(
            principal=self.principal,
            operations=operations,
            seed=os.urandom(16),
            grace_ms=GRACE_MS,
            **options,
        )
        return self.rig.apply(write_files=batch).batch

    def _manage(self, verb, request):
        if verb == "Describe":
            with self.rig.store.read() as reader:
                volume = catalog.get_volume(reader, self.principal.tenant_number, request.name)
                volume.settings.CopyFrom(settings_of(reader, volume))
                return volume
        command = records.VolumeCommand(principal=self.principal, request=request)
        return self.rig.apply(**{f"{verb.lower()}_volume": command}).volume

    def collect(self):
        """Lets every lease end and takes one step. Returns whether there was anything to do."""
        self.rig.now_ms += 2 * GRACE_MS
        self.spares.clear()  # the client does not see this clock
        with self.rig.store.read() as reader:
            due = list(due_slices(reader, self.rig.now_ms))
            for slice_id in due:
                record = find_slice(reader, slice_id)  # Copies share their chunks here.
                for index in range(record.chunks if record else 0):
                    self.chunks.pop(chunk_key(slice_id, index), None)
            hidden = HiddenRowScan().step(reader, 0)
            is_busy = bool(due or hidden or has_work(reader, self.rig.now_ms))
        step = records.CollectGarbage(grace_ms=GRACE_MS, deleted_slices=due, hidden_rows=hidden)
        self.rig.apply(collect_garbage=step)
        return is_busy

    def collect_all(self):
        assert not all(self.collect() for _ in range(10_000)), "garbage collection never ends"

    def rows(self, table):
        with self.rig.store.read() as reader:
            return dict(reader.scan(table))

    def check_references(self):
        """Counts the references to every page and slice from the stored rows."""
        pages = {key[1:]: value for key, value in self.rows(tables.EXTENT_PAGES).items()}
        nodes = [extents_in(key[9:], value) for key, value in self.rows(tables.LAYER_ROWS).items()]
        counted, pointed = Counter(), Counter()
        for node in nodes + [value[12:] for value in pages.values()]:
            if is_paged(node):
                pointed.update(pointer.page for pointer in unpack_pointers(node))
            else:
                counted.update(slice_ids(node))
        assert pointed == Counter({key: int.from_bytes(it[4:12]) for key, it in pages.items()})
        assert {key[1:] for key in self.rows(tables.PAGE_QUEUE)} == pages.keys() - pointed.keys()
        self._check_indexes()
        slices = {
            key[1:]: records.SliceRecord.FromString(value)
            for key, value in self.rows(tables.SLICES).items()
        }
        assert counted == Counter({key: record.references for key, record in slices.items()})
        queued = sorted(key[9:] for key in self.rows(tables.SLICE_QUEUE))
        assert queued == sorted(key for key, record in slices.items() if not record.references)
        with self.rig.store.read() as reader:
            check_accounts(reader)

    def _check_indexes(self):
        """An index lists only rows that exist, and all of them up to where its work has got."""
        layers = map(records.LayerRecord.FromString, self.rows(tables.LAYERS).values())
        by_rows = {layer.rows.to_bytes(8): layer for layer in layers if layer.index}
        required, allowed = set(), set()
        for key in self.rows(tables.LAYER_ROWS):
            if layer := by_rows.get(key[1:9]):
                allowed.add(pair := (layer.index + key[9:], key[1:9]))
                if is_indexed(layer) or key[9:] < layer.unindexed:
                    required.add(pair)
        index = self.rows(tables.LAYER_INDEX).items()
        listed = {(key, it[at : at + 8]) for key, it in index for at in range(0, len(it), 8)}
        assert required <= listed <= allowed


class DictTransfer:
    """A `Transfer` to and from `InProcess.chunks`."""

    def __init__(self, namespace, spaces, lease, *, is_put):
        self._chunks, self._is_put = namespace.chunks, is_put

    def add(self, size_class, keys, region, offset):
        size = CHUNK_BYTES[size_class]
        with memoryview(region.memory) as view:
            for index, key in enumerate(keys):
                part = slice(offset + index * size, offset + (index + 1) * size)
                if self._is_put:
                    written = chunk_key(slice_id_of(key[:-1]), key[-1])
                    assert written not in self._chunks, "a key is never used twice"
                    self._chunks[written] = bytes(view[part])
                else:
                    view[part] = self._chunks[key]

    def finish(self, *exc_info):
        """Every call has finished when it returns."""

    cancel = __exit__ = finish

    def __enter__(self):
        return self
