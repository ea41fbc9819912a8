"""The scripts for writing, reading and deleting records."""

from holdfast_kvstore.streams.records import CODECS
from tests.gateways.kafka.differential.transcript import batch, patched
from tests.support.kafka.old_formats import compressed, message

_FAR_FUTURE_MS = 2**50


def _batches():
    good = batch(1000, 3000, 2000)
    return {
        "plain": good,
        **{codec: batch(1, 2, compression=codec) for codec in CODECS[1:]},
        "tombstone": batch(value=None),
        "no key": batch(key=None),
        "empty": b"",
        "cut short": good[:-1],
        "cut in the header": good[:30],
        "wrong checksum": good[:-1] + b"?",
        "two batches": good + good,
        "old format": message(b"old"),
        "offset of its own": patched(good, 0, ">q", 5),
        "unknown codec": patched(good, 21, ">h", 5),
        "wrong codec": patched(good, 21, ">h", 1),
        "control batch": patched(good, 21, ">h", 0x20),
        "wrong last offset": patched(good, 23, ">i", 7),
        "no timestamp": patched(patched(batch(), 27, ">q", -1), 35, ">q", -1),
        "no largest timestamp": patched(good, 35, ">q", -1),
        "no records": patched(good, 57, ">i", 0),
        "too many records": patched(patched(batch(), 57, ">i", 2), 23, ">i", 1),
        "wrong length of a record": patched(good, 61, ">b", 2),
        "2 MiB": batch(value=bytes(2 << 20)),
        "20 MiB": batch(value=bytes(20 << 20)),
    }


def _message_sets(magic):
    good = message(b"a", b"key", magic=magic) + message(None, b"key", magic=magic, offset=1)
    return {
        "plain": good,
        **{it: compressed(it, [b"a", b"b"], magic) for it in ("gzip", "snappy")},
        "wrong checksum": good[:-1] + b"?",
        "2 MiB": message(bytes(2 << 20), magic=magic),
    }


def produce(t):
    def send(label, name, data, partition=0, **fields):
        topics = [t.named(name, PartitionData=[{"Index": partition, "Records": data}])]
        t.ask(label, **{"Acks": -1, "TopicData": topics} | fields)

    name = t.topic()
    samples = _batches() if t.version >= 3 else _message_sets(t.version // 2)
    for label, data in samples.items():
        send(label, name, data)
    good, name = samples["plain"], t.topic()
    for acks in (1, 2, -2):
        send(f"acks {acks}", name, good, Acks=acks)
    for label, topic, partition in t.places(name):
        send(label, topic, good, partition)
    t.ask("no topics", Acks=1)
    send("append time", t.topic(settings={"message.timestamp.type": "LogAppendTime"}), good)
    if t.version < 3:
        return
    send("compacted", t.topic(settings={"cleanup.policy": "compact"}), samples["no key"])
    send("time of a broker", t.topic(), patched(good, 21, ">h", 0x08))
    bounds = {f"message.timestamp.{it}.max.ms": "1000" for it in ("before", "after")}
    send("too old", bounded := t.topic(settings=bounds), good)
    send("too new", bounded, batch(_FAR_FUTURE_MS))
    send("far future", t.topic(), batch(_FAR_FUTURE_MS))
    producer = t.call("InitProducerId", TransactionalId=None)["ProducerId"]
    steps = {"first": (0, 0), "repeated": (0, 0), "gap": (0, 2), "next": (0, 1)}
    steps |= {"new epoch with a gap": (1, 1), "new epoch": (1, 0), "old epoch": (0, 2)}
    for label, (epoch, sequence) in (steps | {"no sequence": (1, -1)}).items():
        send(label, name, batch(producer_id=producer, epoch=epoch, sequence=sequence))


def fetch(t):
    def send(label, name, offset=0, partition=0, limit=1 << 20, epoch=-1, **fields):
        item = {"Partition": partition, "FetchOffset": offset, "PartitionMaxBytes": limit}
        t.ask(label, Topics=[t.named(name, [item | {"CurrentLeaderEpoch": epoch}])], **fields)

    codec = "gzip" if t.version >= 4 else None
    name = t.topic(batch(1, 2), batch(3, compression=codec), batch(4, value=None, key=None))
    for offset in (0, 1, 3, 4, 5, -1, 2**63 - 1):
        send(f"offset {offset}", name, offset)
    send("empty partition", name, partition=1, MinBytes=1, MaxWaitMs=10)
    send("too few bytes", name, MinBytes=1 << 20, MaxWaitMs=10)
    send("negative wait", name, MinBytes=-1, MaxWaitMs=-1)
    send("committed", name, IsolationLevel=1)
    for limit in (0, 1):
        send(f"partition limit {limit}", name, 2, limit=limit)
        send(f"limit {limit}", name, 2, MaxBytes=limit)
    for label, topic, partition in t.places(name):
        send(label, topic, 0, partition)
    t.ask("no topics")
    send("new session", name, SessionEpoch=0)
    send("unknown session", name, SessionId=5, SessionEpoch=1)
    send("later leader epoch", name, epoch=3)
    t.call("DeleteRecords", Topics=[t.named(name, [{"Offset": 1}])])
    send("deleted", name)
    send("partly deleted", name, 1)
    former = t.ids[name]
    t.call("DeleteTopics", TopicNames=[name])
    t.until(lambda: t.offsets(name) == [-1, -1])
    t.topic(batch(), name=name)
    send("created again", name)
    t.ids[name] = former
    send("former id", name)


def list_offsets(t):
    def send(label, name, time_ms, partitions=(0,), **fields):
        items = [{"PartitionIndex": it, "Timestamp": time_ms} for it in partitions]
        t.ask(label, ReplicaId=-1, Topics=[t.named(name, items)], **fields)

    unset = patched(batch(40, 60, 50), 35, ">q", -1)
    name = t.topic(batch(10, 30, 20), unset, batch(60, 5, compression="lz4"))
    for time_ms in (*range(-7, 1), *((10, 11, 31, 55, 60, 61) if t.version else ()), 2**63 - 1):
        send(f"time {time_ms}", name, time_ms, (0, 1))
    send("committed", name, -1, IsolationLevel=1)
    send("twice", name, -1, (0, 0))
    for label, topic, partition in t.places(name):
        for time_ms in (-1, 0):
            send(f"{label} at {time_ms}", topic, time_ms, [partition])
    t.call("DeleteRecords", Topics=[t.named(name, [{"Offset": 2}])])
    for time_ms in (-2, 0, 25) if t.version else (-2,):
        send(f"time {time_ms} after a deletion", name, time_ms)


def delete_records(t):
    def send(label, name, offset, partition=0):
        t.ask(label, Topics=[t.named(name, [{"PartitionIndex": partition, "Offset": offset}])])

    name = t.topic(batch(1, 2, 3), batch())
    for offset in (0, 2, 1, 5, -2, -1):
        send(f"offset {offset}", name, offset)
    for label, topic, partition in t.places(name):
        send(label, topic, 0, partition)
    for policy in ("compact", "compact,delete"):
        send(policy, t.topic(batch(), settings={"cleanup.policy": policy}), 1)


def init_producer_id(t):
    first = t.ask("first", TransactionalId=None)
    t.ask("again", TransactionalId=None, ProducerId=first["ProducerId"], ProducerEpoch=0)
    t.ask("no epoch", TransactionalId=None, ProducerId=first["ProducerId"])
    t.ask("empty name", TransactionalId="")
    t.ask("transaction", TransactionalId=t.name, TransactionTimeoutMs=1000)
