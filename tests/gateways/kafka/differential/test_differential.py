"""The same requests, at every version that the gateway lists, get the responses of Apache Kafka."""

import re
import subprocess
from contextlib import ExitStack, closing

import pytest

import holdfast
from holdfast_gateways.kafka.apis import APIS
from ops.programs import find
from tests.gateways.kafka.differential import cluster_scripts, group_scripts, record_scripts
from tests.gateways.kafka.differential.messages import Messages
from tests.gateways.kafka.differential.transcript import Transcript
from tests.support.kafka.clients import WAIT_S
from tests.support.patience import PATIENT
from tests.support.servers import free_port, is_listening, start_server

pytestmark = [pytest.mark.process, pytest.mark.heavy]
_SCRIPTS = vars(cluster_scripts) | vars(group_scripts) | vars(record_scripts)
_LOGIN = ("user", "password")
_CURRENT, _FORMER = "kafka-jars", "kafka-3-jars"
"""The former release is the reference for the versions that Kafka 4 has removed."""
DIFFERENCES = {
    r"LeaderEpoch: 0 != -1|^Fetch later leader epoch": "Any gateway serves any partition.",
    r"^Fetch new session/SessionId": "A broker may decline fetch sessions.",
    r"AuthorizedOperations: ": "Access keys take the place of ACLs.",
    r"^\w+ transaction/": "Transactions are refused.",
    r"^CreateTopics 3 replicas": "The cluster chooses the redundancy.",
    r"^CreateTopics collision": "'.' and '_' only collide in the names of Kafka's metrics.",
    r"^(CreateTopics .*validated|DeleteTopics plain)/.*/TopicId": "No id is looked up or made up.",
    r"^Metadata first use/": "The topic is ready at once.",
    r"^DescribeLogDirs .*Bytes: ": "A gateway has no disk.",
    r"^Produce far future|after.max.ms]/Value: '3600000'": "As in Kafka 3, no default bound.",
    r"setting (segment.bytes|message.format.version)=.*: 40 != 0": "Kafka 3 accepts these.",
    r"setting compression.gzip.level=0": "The setting has no effect.",
    r"setting cleanup.policy=: ": "A topic has a policy. retention.ms=-1 keeps all records.",
    r"'delete,compact' != 'compact,delete'": "Values are returned in one form.",
    r"(min.insync.replicas]|default/.*cleanup.policy])/ConfigSource": "A default is not stored.",
    r"^DescribeConfigs broker/.*/ReadOnly": "A gateway's settings cannot be altered.",
    r"(unknown operation|codec)/.*ErrorCode: -1 != ": "Kafka fails with an internal error.",
    r"^Produce .*/RecordErrors": "The message says what is wrong with the batch.",
    r"^Produce repeated/.*/LogAppendTimeMs": "Kafka reports a time that the record does not have.",
    r"empty group name/.*(!= 24|'Dead' != '')": "A group needs a name.",
    r"^OffsetCommit missing group/.* != 25": "It is what Kafka says of a group that has emptied.",
    r"only offsets.*/ProtocolType": "A group without members has no stored type.",
    r"^Offset(Commit|Fetch) .* in 0$": "Kafka serves these only with ZooKeeper.",
    r"^Fetch partition limit .*: \[\] != .* in [012]$": "The first message is not cut short.",
    r"^ListOffsets (twice|time 0)/.* in 0$": "It searches records, as later versions do.",
    r"IsDefault: False != True": "Kafka 3 never sets it.",
    r"^DescribeConfigs (all|no keys|default)/.* in 0$": "Kafka 3 has other settings than Kafka 4.",
}
"""Patterns for `API label/path: Kafka's value != ours in VERSION`, with the reason for each."""


def _start_kafka(stack, jars, folder):
    port, controller = free_port(), free_port()
    module = "org.apache.kafka.common.security.plain.PlainLoginModule required"
    settings = {
        "process.roles": "broker,controller",
        "node.id": 1,
        "controller.quorum.voters": f"1@127.0.0.1:{controller}",
        "controller.listener.names": "CONTROLLER",
        "listeners": f"CLIENT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}",
        "listener.security.protocol.map": "CLIENT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        "inter.broker.listener.name": "CLIENT",
        "sasl.enabled.mechanisms": "PLAIN",
        "sasl.mechanism.inter.broker.protocol": "PLAIN",
        "listener.name.client.plain.sasl.jaas.config": (
            f'{module} username="user" password="password" user_user="password";'
        ),
        "log.dirs": folder / "data",
        "log.initial.task.delay.ms": 3_600_000,  # Retention would delete the scripts' old records.
        "offsets.topic.replication.factor": 1,
        "offsets.topic.num.partitions": 1,
        "group.initial.rebalance.delay.ms": 0,
        "group.min.session.timeout.ms": 1000,
    }
    path = folder / "server.properties"
    path.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    java = ("java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx768m", "-cp", f"{jars}/*")
    storage = ("kafka.tools.StorageTool", "format", "-t", "holdfastDifferential0w", "-c", path)
    subprocess.run((*java, *storage), check=True, capture_output=True, timeout=WAIT_S)
    log = stack.enter_context((folder / "kafka.log").open("wb"))
    process = start_server((*java, "kafka.Kafka", path), lambda: is_listening(port), log=log)
    stack.callback(process.wait, WAIT_S)
    stack.callback(process.kill)
    return f"127.0.0.1:{port}"


@pytest.fixture(scope="module", params=[_CURRENT, _FORMER])
def reference(request, tmp_path_factory):
    """The name of a release, its definitions of messages, and the address of its broker."""
    messages = Messages(jars := find(request.param))
    with ExitStack() as stack:
        address = _start_kafka(stack, jars, tmp_path_factory.mktemp("kafka"))
        with closing(Transcript(messages, address, _LOGIN, "FindCoordinator", 0)) as t:
            t.until(lambda: not t.call("FindCoordinator", Key="group")["ErrorCode"])
            t.until(lambda: not t.call("OffsetFetch", GroupId="group")["ErrorCode"])
            t.until(lambda: not t.call("InitProducerId", TransactionalId=None)["ErrorCode"])
        yield request.param, messages, address


@pytest.fixture(scope="module")
def login(served):
    """A tenant of its own, which has only the scripts' topics and groups."""
    key = served.admin.create_tenant(name := "differential").api_key
    yield name, key
    with holdfast.connect(served.address, tenant=name, key=key, timeouts=PATIENT) as cluster:
        for topic in cluster.topics():
            cluster.delete_topic(topic)
    served.admin.delete_tenant(name)


@pytest.mark.parametrize("api", APIS.values(), ids=lambda api: api.name)
def test_responses_are_those_of_kafka(reference, gateway, login, api):
    release, messages, address = reference
    current = Messages(find(_CURRENT))
    versions = [it for it in api.versions if current.serves(api.name, it) == (release == _CURRENT)]
    script = _SCRIPTS[re.sub(r"(?<=.)(?=[A-Z])", "_", api.name).lower()]
    unexplained = {}
    for version in versions:
        transcripts = []
        for broker in ((address, _LOGIN), (gateway.address, login)):
            with closing(Transcript(messages, *broker, api.name, version)) as transcript:
                script(transcript)
                transcripts.append(transcript.values)
        theirs, ours = transcripts
        for path in theirs | ours:
            line = f"{api.name} {path}: {theirs.get(path)!r:.200} != {ours.get(path)!r:.200}"
            if theirs.get(path) != ours.get(path) and not any(
                re.search(pattern, f"{line} in {version}") for pattern in DIFFERENCES
            ):
                unexplained.setdefault(line, []).append(version)
    assert not unexplained, "\n".join(f"{line} in {at}" for line, at in unexplained.items())


def test_every_version_of_kafka_is_listed(reference):
    release, messages, address = reference
    with closing(Transcript(messages, address, _LOGIN, "ApiVersions", 0)) as t:
        listed = {it["ApiKey"]: it for it in t.call("ApiVersions", 0)["ApiKeys"]}
    for key, api in APIS.items():
        assert api.versions[0] == 0 and api.versions[-1] >= listed[key]["MaxVersion"], api.name
        assert release != _CURRENT or api.versions[-1] == listed[key]["MaxVersion"], api.name
