"""Topics on a metadata state machine without processes."""

from contextlib import suppress

import pytest

import holdfast
from holdfast._streams import appending
from holdfast_kvstore.security.secret import Secret
from holdfast_metanode.services.tenants.streams import _list_offsets
from holdfast_metanode.services.tenants.table_keys import new_table_key
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.streams import topics
from holdfast_metanode.state.streams.fetch import FetchPass
from holdfast_proto import command_pb2 as records
from holdfast_proto import streams_pb2 as pb
from tests.support.streams.batches import batch, reasons
from tests.support.volumes.in_process import GRACE_MS, DictTransfer, InProcess

_COMMANDS = {f"{verb}Topic": f"{verb.lower()}_topic" for verb in ("Create", "Update", "Delete")}
_COMMANDS["DeleteOffsets"] = "delete_offsets"


class WithTopics(InProcess):
    def call(self, method, request):
        name = method.path.rpartition("/")[2]
        if name == "Write":
            return super().call(method, request)
        if name == "ListOffsets":
            with self.rig.machine.view() as view:
                return _list_offsets(request, view, Caller(self.principal.tenant_number, None))
        if name in ("Fetch", "DescribeTopic"):
            with self.rig.store.read() as reader:
                caller = Caller(self.principal.tenant_number, None)
                if name == "DescribeTopic":
                    topic = topics.open_topic(reader, caller, request.topic)
                    return topics.with_ranges(reader, topic)
                reply = FetchPass(reader, caller, request).reply
                reply.grace_ms = GRACE_MS
                return reply
        command = records.TopicCommand(principal=self.principal, request=request, grace_ms=GRACE_MS)
        return self.rig.apply(**{_COMMANDS.get(name, "delete_records"): command}).topic

    def topic(self, **settings):
        self.streams = holdfast.Streams(self)
        return holdfast.Topic(self.streams, self.streams.create("t", **settings))

    def link_table(self, name="t"):
        """Gives the topic a table, and returns the id of the table's key."""
        with suppress(holdfast.AlreadyExists):
            self.volume("lake", create=True)
        caller = Caller(self.principal.tenant_number, None)
        key = new_table_key(Secret(bytes(32)), caller, name, "lake.db.t", self.rig.now_ms)
        request = pb.TopicRequest(topic=name, settings=pb.TopicSettings(table="lake.db.t"))
        command = records.TopicCommand(principal=self.principal, request=request, table_key=key)
        self.rig.apply(update_topic=command)
        return key.info.id

    def wait(self, time_ms):
        self.rig.now_ms += time_ms
        self.rig.apply(collect_garbage=records.CollectGarbage(grace_ms=GRACE_MS))

    def send(self, producer_id, *sequences, epoch=0, records=1):
        options = {"producer_id": producer_id, "epoch": epoch}
        batches = [batch(*[b"x"] * records, sequence=it, **options) for it in sequences]
        return reasons(self.streams.append([("t", 0, each) for each in batches]))


@pytest.fixture
def world(dict_transfers, monkeypatch):
    monkeypatch.setattr(appending, "Transfer", DictTransfer)
    return WithTopics()
