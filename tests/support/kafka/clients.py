"""Gateways and Kafka clients for the tests."""

import contextlib
import io
import socket
import struct
import time

import confluent_kafka
from confluent_kafka.admin import AdminClient
from kio.index import load_response_schema
from kio.schema.errors import ErrorCode
from kio.schema.sasl_authenticate.v1.request import SaslAuthenticateRequest
from kio.schema.sasl_handshake.v1.request import SaslHandshakeRequest
from kio.serial import entity_reader, entity_writer

from holdfast_gateways.kafka.daemon import KafkaConfig, KafkaGateway
from holdfast_gateways.runtime.config import GatewayConfig, Listener, Upstream
from holdfast_gateways.runtime.key_lookup import token_from_secret
from tests.support.metanode.member_processes import wait_until

WAIT_S = 90


@contextlib.contextmanager
def running_gateway(local, *tls_files, **settings):
    token = token_from_secret(f"file:{local.secret_path}")
    upstream = Upstream(local.address, metadata_s=30, token=token)
    config = GatewayConfig(upstream, Listener("127.0.0.1:0", *tls_files))
    gateway = KafkaGateway(KafkaConfig(config, **settings))
    gateway.address = gateway.start()
    try:
        yield gateway
    finally:
        gateway.stop()


class Clients:
    """Creates clients of confluent-kafka."""

    def __init__(self, stack, address, user, password, **settings):
        self._stack = stack
        self.address, self.user, self.password = address, user, password
        self.settings = {
            "bootstrap.servers": address,
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": user,
            "sasl.password": password,
            **dotted(settings),
        }
        self._kept = []

    def admin(self):
        self._kept.append(AdminClient(self.settings))
        self._stack.callback(self._kept.pop)
        return self._kept[-1]

    def producer(self, **settings):
        return confluent_kafka.Producer(
            self.settings | {"enable.idempotence": True} | dotted(settings)
        )

    def consumer(self, group, topics=(), **settings):
        defaults = {
            "group.id": group,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "heartbeat.interval.ms": 200,
            "fetch.wait.max.ms": 200,
        }
        consumer = confluent_kafka.Consumer(self.settings | defaults | dotted(settings))
        self._stack.callback(consumer.close)
        if topics:
            consumer.subscribe(list(topics))
        return consumer

    def produce(self, topic, values, **settings):
        """Sends values to the partitions in turn, and returns each one's error or None."""
        producer, errors = self.producer(**settings), []
        for number, value in enumerate(values):
            producer.produce(
                topic, value, partition=number % 4, on_delivery=lambda e, _: errors.append(e)
            )
        assert producer.flush(WAIT_S) == 0
        return errors


def dotted(settings):
    return {name.replace("_", "."): value for name, value in settings.items()}


def poll_until(consumers, is_done):
    """Returns the messages that arrive until `is_done(messages)`."""
    messages, deadline_s = [], time.monotonic() + WAIT_S
    while not is_done(messages):
        assert time.monotonic() < deadline_s, f"timed out after {len(messages)} messages"
        for consumer in consumers:
            for message in consumer.consume(1000, 0.05):
                assert message.error() is None, message.error()
                messages.append(message)
    return messages


def take(consumer, count):
    return poll_until([consumer], lambda messages: len(messages) >= count)


def result(futures):
    (future,) = futures.values()
    return future.result(WAIT_S)


def error_of(futures):
    (future,) = futures.values()
    return future.exception(WAIT_S).args[0].name()


def frame(request):
    body, header = io.BytesIO(), request.__header_schema__
    fields = {"request_api_key": request.__api_key__, "request_api_version": request.__version__}
    entity_writer(header)(body, header(**fields, correlation_id=7, client_id="wire"))
    entity_writer(type(request))(body, request)
    return struct.pack(">i", body.tell()) + body.getvalue()


class Wire(socket.socket):
    """A connection that encodes and decodes with kio, independently of the gateway's codec."""

    def __init__(self, address, *login):
        super().__init__()
        host, _, port = address.rpartition(":")
        self.settimeout(WAIT_S)
        self.connect((host, int(port)))
        if login:
            assert not self.log_in(*login).error_code

    def log_in(self, user, password):
        assert not self.call(SaslHandshakeRequest(mechanism="PLAIN")).error_code
        return self.call(SaslAuthenticateRequest(auth_bytes=f"\0{user}\0{password}".encode()))

    def call(self, request):
        self.sendall(frame(request))
        return self.response(request.__api_key__, request.__version__)

    def receive(self):
        return self._read(int.from_bytes(self._read(4)))

    def response(self, key, version):
        data = self.receive()
        schema = load_response_schema(key, version)
        _, start = entity_reader(schema.__header_schema__)(data, 0)
        response, size = entity_reader(schema)(data, start)
        assert start + size == len(data)
        return response

    def is_closed(self):
        with contextlib.suppress(ConnectionResetError):
            return self.recv(1) == b""
        return True

    def _read(self, size):
        data = b""
        while len(data) < size:
            if not (more := self.recv(size - len(data))):
                raise ConnectionResetError
            data += more
        return data


def until_served(call):
    """Repeats a group request while the gateway cannot coordinate, as clients do."""
    responses = []

    def is_served():
        responses.append(call())
        return responses[-1].error_code not in (
            ErrorCode.coordinator_not_available,
            ErrorCode.coordinator_load_in_progress,
        )

    wait_until("the gateway coordinates groups", is_served, WAIT_S)
    return responses[-1]
