"""The scripts for logins, the cluster, topics and their settings."""

from tests.gateways.kafka.differential.transcript import UNKNOWN_ID, batch

_TOPIC, _BROKER = 2, 4
_VALUES = ("0", "1", "-1", "-2", " 2000000 ", "+7", "0.25", str(2**31), str(2**63), "TRUE", "", "x")
_CHOICES = {
    "cleanup.policy": ("compact", "compact, delete", "delete,compact", "Compact", "delete,delete"),
    "compression.type": ("gzip", "uncompressed", "none"),
    "message.timestamp.type": ("LogAppendTime", "createtime"),
    "leader.replication.throttled.replicas": ("*", "0:1,1:1"),
    "message.format.version": ("2.1",),
    "no.such.setting": ("1",),
    "segment.unknown": ("1",),
}


def api_versions(t):
    software = {"ClientSoftwareName": "script", "ClientSoftwareVersion": "1.0"}
    for label, fields in {
        "plain": {},
        "invalid software": {"ClientSoftwareName": "not valid"},
        "no software": {"ClientSoftwareVersion": ""},
        "only a node": {"NodeId": 1},
        "other cluster": {"ClusterId": "other", "NodeId": 1},
    }.items():
        t.reconnect(*t.login)
        t.note(label, t.call("ApiVersions", t.version, **software | fields)["ErrorCode"])


def sasl_handshake(t):
    for mechanism in ("PLAIN", "GSSAPI", ""):
        t.reconnect()
        t.ask(f"mechanism {mechanism}", Mechanism=mechanism)


def sasl_authenticate(t):
    user, password = t.login
    for label, token in {
        "right": f"\0{user}\0{password}",
        "as itself": f"{user}\0{user}\0{password}",
        "as another": f"other\0{user}\0{password}",
        "wrong": f"\0{user}\0wrong",
        "empty": "",
    }.items():
        t.reconnect()
        t.call("SaslHandshake", Mechanism="PLAIN")
        t.ask(label, AuthBytes=token)


def describe_cluster(t):
    for kind in (1, 2, 3):
        t.ask(f"endpoints {kind}", EndpointType=kind, IncludeFencedBrokers=True)
    t.ask("operations", IncludeClusterAuthorizedOperations=True)


def metadata(t):
    def send(label, *topics, creates=False, **fields):
        t.ask(label, Topics=topics, AllowAutoTopicCreation=creates, **fields)

    name = t.topic()
    send("twice", {"Name": name}, {"Name": name})
    send("operations", {"Name": name}, IncludeTopicAuthorizedOperations=True)
    for label, invalid in {
        "space": "not valid",
        "empty": "",
        "dot": ".",
        "long": "x" * 250,
    }.items():
        send(label, {"Name": invalid})
        send(f"{label}, created", {"Name": invalid}, creates=True)
    send("first use", {"Name": (new := t.new_name())}, creates=True)
    t.until(lambda: 0 in t.offsets(new))
    send("second use", {"Name": new})
    if t.version >= 1:
        send("none")
    if t.version >= 4:
        send("missing", {"Name": t.new_name()})
    if t.version >= 12:
        send("by id", {"Name": None, "TopicId": t.ids[name]})
        send("unknown id", {"Name": None, "TopicId": UNKNOWN_ID})
    everything = t.call("Metadata", t.version, Topics=None if t.version else [])["Topics"]
    t.note("all", [it for it in everything if it["Name"] == name])
    assert all(
        it.get("TopicId", t.ids[name]) == t.ids[name] for it in everything if it["Name"] == name
    )


def describe_log_dirs(t):
    name = t.topic(batch())
    t.ask("named", Topics=[t.named(name, [0, 1, 2])])
    t.ask("one", Topics=[t.named(name, [1])])
    t.ask("missing", Topics=[t.named("missing", [0]), t.named("not valid", [0])])
    t.ask("none", Topics=[])
    (folder,) = t.call("DescribeLogDirs", t.version, Topics=None)["Results"]
    t.note("all", [it for it in folder["Topics"] if it["Name"] == name])


def _configs(settings, **fields):
    return [{"Name": name, "Value": value, **fields} for name, value in settings.items()]


def create_topics(t):
    def send(label, count=1, checks=False, **fields):
        topic = {"Name": t.new_name(), "NumPartitions": 1, "ReplicationFactor": 1} | fields
        t.ask(label, Topics=[topic] * count, validateOnly=checks)

    unset, name = {"NumPartitions": -1, "ReplicationFactor": -1}, t.topic()
    places = [{"PartitionIndex": it, "BrokerIds": [1]} for it in range(3)]
    lags = {"min.compaction.lag.ms": "2", "max.compaction.lag.ms": "1"}
    for label, fields in {
        "plain": {},
        "defaults": unset,
        "exists": {"Name": name},
        "invalid name": {"Name": "not valid"},
        "empty name": {"Name": ""},
        **{f"{it} partitions": {"NumPartitions": it} for it in (3, 0, -2)},
        **{f"{it} replicas": {"ReplicationFactor": it} for it in (3, 0, -2)},
        "assigned": unset | {"Assignments": places},
        "assigned with a gap": unset | {"Assignments": places[1:]},
        "assigned and counted": {"Assignments": places},
        "settings": {"Configs": _configs({"cleanup.policy": "compact", "segment.ms": "60000"})},
        "null setting": {"Configs": _configs({"retention.ms": None})},
        "conflicting settings": {"Configs": _configs(lags)},
    }.items():
        send(label, **fields)
        if t.version:
            send(f"{label}, validated", checks=True, **fields)
    send("twice", 2)
    send("with a dot", Name=f"{t.name}.x")
    send("collision", Name=f"{t.name}_x")
    if t.version == 7:
        _try_settings(t, name)


def _try_settings(t, topic):
    """Tries edge values for every setting that the broker lists."""
    listed = _described(t, topic)["Configs"]
    for name, values in (dict.fromkeys((it["Name"] for it in listed), ()) | _CHOICES).items():
        for value in (*values, *(() if name in _CHOICES else _VALUES), ""):
            topics = [t.named("tried", NumPartitions=1, ReplicationFactor=1)]
            topics[0]["Configs"] = _configs({name: value})
            (result,) = t.call("CreateTopics", Topics=topics, validateOnly=True)["Topics"]
            t.note(f"setting {name}={value}", result["ErrorCode"])


def delete_topics(t):
    def send(label, *names):
        t.ask(label, TopicNames=names, Topics=[{"Name": it} for it in names])

    send("plain", name := t.topic())
    send("again", name)
    send("invalid", "not valid")
    send("twice", name := t.topic(), name)
    send("none")
    if t.version >= 6:
        t.ask("both", Topics=[t.named(name)])
        t.ask("neither", Topics=[{}])
        for label in ("by id", "by id again"):
            t.ask(label, Topics=[{"TopicId": t.ids[name]}])


def create_partitions(t):
    def send(label, name, count, assignments=None, repeats=1, **fields):
        t.ask(
            label, Topics=[t.named(name, Count=count, Assignments=assignments)] * repeats, **fields
        )

    name = t.topic()
    send("validated", name, 9, ValidateOnly=True)
    for count in (-1, 1, 2, 3):
        send(f"count {count}", name, count)
    send("assigned", name, 4, [{"BrokerIds": [1]}])
    send("too few assigned", name, 6, [{"BrokerIds": [1]}])
    send("twice", name, 7, repeats=2)
    send("missing", "missing", 3)
    send("invalid", "not valid", 3)


def _resource(name, kind=_TOPIC, keys=None, **fields):
    return {"ResourceType": kind, "ResourceName": name, "ConfigurationKeys": keys, **fields}


def _described(t, name):
    return t.call("DescribeConfigs", Resources=[_resource(name)])["Results"][0]


def describe_configs(t):
    name = t.topic(settings={"retention.ms": "5000", "segment.ms": "60000"})
    for label, resource in {
        "all": _resource(name),
        "some": _resource(name, keys=["retention.ms", "unknown"]),
        "no keys": _resource(name, keys=[]),
        "missing": _resource("missing"),
        "invalid": _resource("not valid"),
        "defaults of brokers": _resource("", _BROKER, ["log.cleanup.policy"]),
        "invalid broker": _resource("x", _BROKER),
        "unknown type": _resource("x", 3),
    }.items():
        t.ask(label, Resources=[resource])
    t.ask("synonyms", Resources=[_resource(name, keys=["segment.ms"])], IncludeSynonyms=True)
    t.ask("default", Resources=[_resource(t.topic(settings={"cleanup.policy": "delete"}))])
    keys = ["message.max.bytes", "log.cleanup.policy", "log.message.timestamp.type"]
    keys += ["num.partitions", "default.replication.factor", "auto.create.topics.enable"]
    t.ask("broker", Resources=[_resource("1", _BROKER, keys)])


def _alter(t, steps):
    """Each step also sets `flush.ms`, which shows when the broker has applied it."""
    name = t.topic(settings={"retention.ms": "5000", "segment.ms": "60000"})
    for number, (label, configs) in enumerate(steps.items(), 1):
        marker = {"Name": "flush.ms", "Value": str(number)}
        response = t.ask(label, Resources=[_resource(name, Configs=[*configs, marker])])
        if not any(it["ErrorCode"] for it in response.get("Responses", [{"ErrorCode": 1}])):
            t.until(lambda marker=marker: marker["Value"] == _given(t, name).get("flush.ms"))
        t.note(f"{label}, stored", _given(t, name))
    change = _configs({"retention.ms": "1"})
    t.ask("validated", Resources=[_resource(name, Configs=change)], ValidateOnly=True)
    t.note("at the end", _given(t, name))
    for label, resource in {"missing": ["missing"], "invalid": ["a b"], "type": ["x", 3]}.items():
        t.ask(label, Resources=[_resource(*resource, Configs=change)])


def _given(t, name):
    return {
        it["Name"]: it["Value"] for it in _described(t, name)["Configs"] if it["ConfigSource"] == 1
    }


_REFUSED = {
    "unknown setting": _configs({"unknown": "1"}),
    "wrong value": _configs({"retention.ms": "soon"}),
    "setting twice": _configs({"retention.ms": "1"}) * 2,
}


def alter_configs(t):
    lag = {"min.compaction.lag.ms": "9", "cleanup.policy": "compact"}
    _alter(t, {"replace": _configs(lag), **_REFUSED, "reset": []})


def incremental_alter_configs(t):
    def step(operation, name, value=None):
        return _configs({name: value}, ConfigOperation=operation)

    steps = {
        "set": step(0, "min.compaction.lag.ms", "9"),
        "conflict": step(0, "max.compaction.lag.ms", "8"),
        **_REFUSED,
        "null": step(0, "retention.ms"),
        "delete": step(1, "retention.ms") + step(1, "segment.ms"),
        "delete unknown": step(1, "unknown"),
        "append": step(2, "cleanup.policy", "compact"),
        "append again": step(2, "cleanup.policy", "compact"),
        "append wrong": step(2, "cleanup.policy", "other"),
        "append to a number": step(2, "retention.ms", "1"),
        "subtract": step(3, "cleanup.policy", "delete"),
        "subtract missing": step(3, "cleanup.policy", "other"),
        "unknown operation": step(4, "retention.ms", "1"),
    }
    _alter(t, steps)
    t.ask("topic twice", Resources=[_resource(t.topic(), Configs=steps["set"])] * 2)
