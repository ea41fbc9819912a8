"""Runs a script against one broker, and keeps its responses in a form that can be compared."""

import itertools
import re
import struct

import holdfast
from holdfast_native import crc32c
from tests.support.kafka.clients import WAIT_S, Wire
from tests.support.kafka.old_formats import messages_of
from tests.support.metanode.member_processes import wait_until

UNKNOWN_ID = b"no such topic id"
_SETUP_VERSIONS = {"Produce": 8, "Fetch": 11, "JoinGroup": 5, "SyncGroup": 3, "LeaveGroup": 2}
_SETUP_VERSIONS |= {"ListOffsets": 5, "OffsetCommit": 7, "OffsetFetch": 7, "Metadata": 12}
_SETUP_VERSIONS |= {"CreateTopics": 7, "DescribeConfigs": 4, "DescribeGroups": 5}
_KEYS = ("Name", "Topic", "PartitionIndex", "Index", "GroupId", "Key", "ApiKey")
_KEYS += ("ResourceType", "ResourceName")
_TEXTS = re.compile(r".*Message|Documentation|ThrottleTimeMs")
"""They are meant for people, or depend on the load."""
_LOCAL = re.compile(
    r"(Node|Broker|Leader|Controller|Cluster|Producer)Id|Host|Port|(Replica|Isr)Nodes|LogDir"
    r"|LogAppendTimeMs|PartitionSize"
)
"""Each cluster has its own values, so only whether they are set is compared."""
_MEMBER_ID = re.compile(r".*-[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def batch(*times_ms, value=b"value", key=b"key", **options):
    records = [holdfast.Record(value, key, [("name", b"v")], it) for it in times_ms or [1000]]
    return holdfast.encode_batch(records, **options)


def patched(data, at, code, value):
    """Returns a batch with another value at a position, and the checksum for it."""
    changed = bytearray(data)
    struct.pack_into(code, changed, at, value)
    struct.pack_into(">I", changed, 17, crc32c(bytes(changed[21:])))
    return bytes(changed)


class Transcript:
    """`ask` sends the API under test and keeps the response. `call` sends anything else."""

    def __init__(self, messages, address, login, api, version):
        self.version, self.login, self.values = version, login, {}
        self.name = f"{api}-{version}"
        """For groups, and the beginning of the names of topics."""
        self.ids = {}
        self._messages, self._address, self._api = messages, address, api
        self._numbers = itertools.count()
        self._wire = Wire(address, *login)

    def close(self):
        self._wire.close()

    def reconnect(self, *login):
        self._wire.close()
        self._wire = Wire(self._address, *login)

    def call(self, api, version=None, /, **fields):
        version = _SETUP_VERSIONS.get(api, 1) if version is None else version
        self._wire.sendall(self._messages.encode(api, version, {"TimeoutMs": 60_000} | fields))
        return self._messages.decode(api, version, self._wire.receive())

    def ask(self, label, /, **fields):
        try:
            response = self.call(self._api, self.version, **fields)
        except ConnectionError:
            response = {"closed": True}
            self.reconnect(*self.login)
        self.note(label, response)
        return response

    def note(self, label, value):
        """Keeps any value, under its own path for each part of it."""
        if isinstance(value, dict):
            for name, inner in value.items():
                if _LOCAL.fullmatch(name):
                    self.values[f"{label}/{name}"] = inner not in (-1, "", None, [])
                elif name == "Records":
                    self.values[f"{label}/{name}"] = _records(inner or b"")
                elif name == "LogStartOffset" and value["ErrorCode"]:
                    continue  # Kafka sets it with some errors and not with others.
                elif not _TEXTS.fullmatch(name):
                    self.note(f"{label}/{name}", inner)
        elif value and isinstance(value, list) and isinstance(value[0], dict):
            for inner in value:
                key = " ".join(str(self._plain(inner[it])) for it in _KEYS if it in inner)
                self.note(f"{label}[{key}]", inner)
        elif value not in (None, []):
            self.values[label] = self._plain(value)

    def _plain(self, value):
        if isinstance(value, bytes) and len(value) == 16:
            return "id" if any(value) else "no id"
        if isinstance(value, str):
            return _MEMBER_ID.sub("member", value).replace(self.name, "")
        return value

    def new_name(self):
        return f"{self.name}-{next(self._numbers)}"

    def topic(self, *batches, settings={}, name=None):  # noqa: B006
        """Creates a topic with two partitions, and appends batches to the first."""
        name = name or self.new_name()
        configs = [{"Name": key, "Value": value} for key, value in settings.items()]
        topic = {"Name": name, "NumPartitions": 2, "ReplicationFactor": 1, "Configs": configs}
        (created,) = self.call("CreateTopics", Topics=[topic])["Topics"]
        assert not created["ErrorCode"], created
        self.ids[name] = created["TopicId"]
        self.until(lambda: self.offsets(name) == [0, 0])
        for data in batches:
            self.produce(name, data)
        return name

    def produce(self, name, data):
        topics = [self.named(name, PartitionData=[{"Records": data}])]
        (topic,) = self.call("Produce", Acks=-1, TopicData=topics)["Responses"]
        assert not topic["PartitionResponses"][0]["ErrorCode"], topic

    def offsets(self, name):
        partitions = [{"PartitionIndex": it, "Timestamp": -1} for it in range(2)]
        found = self.call("ListOffsets", ReplicaId=-1, Topics=[self.named(name, partitions)])
        return sorted(it["Offset"] for it in found["Topics"][0]["Partitions"])

    def named(self, name, partitions=(), **fields):
        """Returns a topic of a request, with the fields by which any version names it."""
        names = {"Name": name, "Topic": name, "TopicId": self.ids.get(name, UNKNOWN_ID)}
        return {**names, "Partitions": partitions, **fields}

    def places(self, name):
        """Returns labels, topics and partitions that do not exist."""
        return [
            ("missing partition", name, 2),
            ("negative partition", name, -1),
            ("missing topic", f"{self.name}-missing", 0),
            ("invalid topic", "not valid", 0),
        ]

    def until(self, is_done):
        wait_until("the broker has applied the change", is_done, WAIT_S)


def _records(data):
    if len(data) > 16 and data[16] < 2:
        return messages_of(data)
    return [(it.offset, it.timestamp_ms, *it[:3]) for it in holdfast.decode_batches(data)]
