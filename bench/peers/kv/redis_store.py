"""Redis without persistence, through two clients."""

from __future__ import annotations

import select
from collections.abc import Sequence

import redis

from bench.peers.folders import PEERS
from bench.peers.kv.store import Buffer
from tests.support.servers import free_port, is_listening, start_server

_TIMEOUT_S = 60


class RedisPy:
    """redis-py with hiredis, pipelined. It returns bytes, which are copied to the destination."""

    def __init__(self, source: Buffer, destination: Buffer) -> None:
        self._port = free_port()
        server = [PEERS / "bin" / "redis-server", "--bind", "127.0.0.1", "--port", self._port]
        server += ["--save", "", "--appendonly", "no", "--disable-thp", "no"]
        start_server(server, lambda: is_listening(self._port))
        self._redis = redis.Redis("127.0.0.1", self._port)
        self._source, self._destination = source.views, destination.views

    def key(self, number: int) -> str:
        return f"block/{number:016d}"

    def put(self, keys: Sequence[str], blocks: Sequence[int]) -> None:
        pipeline = self._redis.pipeline(transaction=False)
        for key, block in zip(keys, blocks, strict=True):
            pipeline.set(key, self._source[block])
        if not all(pipeline.execute()):
            raise RuntimeError("SET failed")

    def get(self, keys: Sequence[str], blocks: Sequence[int]) -> None:
        if len(keys) == 1:
            values = [self._redis.get(keys[0])]
        else:
            pipeline = self._redis.pipeline(transaction=False)
            for key in keys:
                pipeline.get(key)
            values = pipeline.execute()
        for value, block in zip(values, blocks, strict=True):
            self._destination[block][:] = value

    def delete(self, keys: Sequence[str]) -> None:
        self._redis.delete(*keys)

    def close(self) -> None:
        self._redis.close()


class RedisNative(RedisPy):
    """LMCache's C++ client with its default of 8 threads. It receives into the destination."""

    def __init__(self, source: Buffer, destination: Buffer) -> None:
        import torch  # noqa: F401  The extension links against its libraries.
        from lmcache.lmcache_redis import LMCacheRedisClient

        super().__init__(source, destination)
        self._client = LMCacheRedisClient("127.0.0.1", self._port, 8, "", "")
        self._completions = select.poll()
        self._completions.register(self._client.event_fd(), select.POLLIN)

    def put(self, keys: Sequence[str], blocks: Sequence[int]) -> None:
        self._client.submit_batch_set(keys, [self._source[block] for block in blocks])
        self._wait()

    def get(self, keys: Sequence[str], blocks: Sequence[int]) -> None:
        self._client.submit_batch_get(keys, [self._destination[block] for block in blocks])
        self._wait()

    def close(self) -> None:
        self._client.close()
        super().close()

    def _wait(self) -> None:
        while self._completions.poll(_TIMEOUT_S * 1000):
            for _, succeeded, error, _ in self._client.drain_completions():
                if not succeeded:
                    raise RuntimeError(error)
                return
        raise RuntimeError(f"Redis did not respond within {_TIMEOUT_S} s")
