"""A tenant's consumers cannot take the memory for other tenants' responses."""

import contextlib
import select
import socket
from dataclasses import replace
from datetime import timedelta

from tests.support.kafka.clients import WAIT_S, Wire, frame, running_gateway
from tests.support.kafka.record_requests import ALL_TOPICS, batch, fetch_request


def test_batches_beyond_the_requested_size_count_against_the_tenant(served, library, key, topic):
    library.topic(topic).configure(max_batch_bytes=8 << 20)
    other_key, data = served.admin.create_tenant(topic).api_key, batch(bytes(8_000_000))
    request = replace(fetch_request(topic), max_bytes=1, max_wait=timedelta(seconds=2))
    with contextlib.ExitStack() as stack:
        stack.callback(served.admin.delete_tenant, topic)
        gateway = stack.enter_context(running_gateway(served, buffer_bytes=64 << 20))
        other = stack.enter_context(Wire(gateway.address, topic, other_key))
        slow = [stack.enter_context(Wire(gateway.address, key.id, key.secret)) for _ in range(6)]
        library.streams.append([(topic, 0, data)])
        for wire in slow:
            wire.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 256 << 10)
            wire.sendall(frame(request))
        assert select.select(slow, [], [], WAIT_S)[0]
        for _ in range(20):
            assert other.call(ALL_TOPICS).topics == ()
        assert len(select.select(slow, [], [], 0)[0]) <= 2  # half of the 32 MiB for responses
        while slow:
            slow.remove(wire := select.select(slow, [], [], WAIT_S)[0][0])
            assert wire.response(1, 11).responses[0].partitions[0].records == data
