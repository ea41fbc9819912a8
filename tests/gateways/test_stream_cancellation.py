"""What a gateway's gRPC method sees when its caller cancels an upload."""

import queue
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc

from holdfast_gateways.runtime.rpc.stalls import StallInterceptor, StallWatch

WAIT_S = 60


def test_a_cancelled_upload_never_looks_complete():
    events = queue.Queue()

    def receive(requests, context):
        try:
            for request in requests:
                events.put(request)
        finally:
            events.put("complete" if context.is_active() else "cancelled")
        return b""

    def upload(may_end):
        yield b"first"
        may_end.wait(WAIT_S)

    methods = {"Upload": grpc.stream_unary_rpc_method_handler(receive)}
    with ThreadPoolExecutor(2) as threads:
        server = grpc.server(
            threads,
            [grpc.method_handlers_generic_handler("Test", methods)],
            [StallInterceptor(StallWatch(WAIT_S))],
        )
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
                for outcome in ["complete"] + ["cancelled"] * 100:
                    may_end = threading.Event()
                    call = channel.stream_unary("/Test/Upload").future(upload(may_end))
                    assert events.get(timeout=WAIT_S) == b"first"
                    call.cancel() if outcome == "cancelled" else may_end.set()
                    assert events.get(timeout=WAIT_S) == outcome
                    may_end.set()
        finally:
            server.stop(0).wait(WAIT_S)
