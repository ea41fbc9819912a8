"""A call whose connection ends gives back its slot and its worker, without any timeout."""

import queue
from contextlib import contextmanager

import grpc
import pyarrow as pa
import pytest

from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.sql import flight
from holdfast_proto import flight_pb2 as pb
from tests.support.gateways.storage_client import NO_PROXY
from tests.support.sql.serving import rows, running_gateway

WAIT_S = 20
"""Less than a call waits for a worker, or may stall."""


@pytest.fixture(scope="module")
def gateway(served):
    with running_gateway(served, queries_max=1) as running:
        yield running


def calls(gateway, operation):
    return sum(
        sample.value
        for family in gateway.metrics.collect()
        for sample in family.samples
        if sample.name.endswith("_requests_total") and sample.labels.get("operation") == operation
    )


@contextmanager
def connection(gateway, key, volume):
    """Yields a function that starts a call, whose stream of requests never ends."""
    metadata = [("authorization", f"Bearer {key}"), (flight.VOLUME_HEADER, volume)]
    pending = queue.SimpleQueue()
    with grpc.insecure_channel(gateway.url.partition("://")[2], NO_PROXY) as channel:

        def start(method, *requests):
            for request in requests:
                pending.put(request.SerializeToString())
            call = channel.stream_stream(f"/{flight.SERVICE}/{method}")
            return call(iter(pending.get, None), metadata=metadata)

        yield start
    pending.put(None)


def ingest():
    command = pb.CommandStatementIngest(table="t", table_definition_options={"if_not_exist": 1})
    descriptor = pb.FlightDescriptor(cmd=flight.pack("CommandStatementIngest", command))
    schema = pa.ipc.read_message(pa.schema({"n": pa.int64()}).serialize())
    return pb.FlightData(flight_descriptor=descriptor, data_header=schema.metadata.to_pybytes())


def test_a_running_and_a_waiting_ingest(served, gateway, library, volume):
    slots = gateway._runner._slots
    with connection(gateway, served.key, volume.name) as start:
        running = start("DoPut", ingest())
        wait_for("a worker", lambda: slots.held_by(library.tenant), WAIT_S)
        with connection(gateway, served.key, volume.name) as start_other:
            waiting = start_other("DoPut", ingest())
            wait_for("a second call", lambda: len(slots._changed._waiters) == 1, WAIT_S)
        wait_for("the end of the waiting call", lambda: calls(gateway, "DoPut") == 1, WAIT_S)
        assert waiting.done() and not running.done()
    wait_for("the end of the running call", lambda: calls(gateway, "DoPut") == 2, WAIT_S)
    assert rows(library.sql("SELECT 1", gateway=gateway.url)) == [(1,)]
    assert not volume.exists("default/t.iceberg")


def test_a_result_that_is_not_read(served, gateway, library, volume):
    query = pb.CommandStatementQuery(query="SELECT range FROM range(1000000000)")
    descriptor = pb.FlightDescriptor(cmd=flight.pack("CommandStatementQuery", query))
    with connection(gateway, served.key, volume.name) as start:
        info = pb.FlightInfo.FromString(next(start("GetFlightInfo", descriptor)))
    with connection(gateway, served.key, volume.name) as start:
        next(result := start("DoGet", info.endpoint[0].ticket))
        next(result)
    assert rows(library.sql("SELECT 1", gateway=gateway.url, deadline=WAIT_S)) == [(1,)]
