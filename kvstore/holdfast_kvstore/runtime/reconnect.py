"""Lets a blocking gRPC channel reconnect."""

from __future__ import annotations

import contextlib

import grpc

_PROBE = "/grpc.health.v1.Health/Check"


def drive_reconnect(channel: grpc.Channel, timeout_s: float) -> None:
    """Returns when `channel` is connected or closed, or after `timeout_s`.

    In grpcio 1.78 a blocking channel makes progress only while a call waits on it, and calls on a
    disconnected channel fail without waiting. Retrying alone therefore takes seconds to reconnect,
    and never completes a TLS handshake. This makes a call that waits; its result is ignored.
    """
    with contextlib.suppress(grpc.RpcError, ValueError):  # ValueError: the channel is closed
        probe: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(_PROBE)
        probe(b"", timeout=timeout_s, wait_for_ready=True)
