"""An authenticated request, and its way to the cluster."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, ExitStack
from functools import cached_property
from typing import Any, TypeVar

from holdfast import Volume
from holdfast.errors import HoldfastError
from holdfast_gateways.runtime.client import Client
from holdfast_gateways.s3.auth.authenticator import Identity
from holdfast_gateways.s3.backend import Backend, Group
from holdfast_gateways.s3.config import S3Config
from holdfast_gateways.s3.payload.body import Body
from holdfast_gateways.s3.protocol import xml_reader
from holdfast_gateways.s3.protocol.request import Request
from holdfast_gateways.s3.protocol.xml_writer import element, fields

_UNAUTHORIZED_XML_BYTES_MAX = 256 << 10
"""A larger document is read only from a key that covers the bucket."""
Item = TypeVar("Item")
Result = TypeVar("Result")
Opened = TypeVar("Opened", bound=AbstractContextManager[Any])


class Call:
    """What a handler gets. Calls to the cluster are made with the caller's own access key."""

    def __init__(
        self, request: Request, identity: Identity, backend: Backend, config: S3Config
    ) -> None:
        self.request = request
        self.bucket, self.key = request.bucket, request.key
        self.headers, self.query = request.headers, request.query
        self.tenant = identity.key.tenant
        self.is_anonymous = identity.is_anonymous
        self.hops = request.hops()
        self.config, self.region = config, config.region
        self.backend = backend
        self._identity = identity
        self._kept: ExitStack | None = None
        self._finishers: list[Callable[[], Awaitable[None]]] = []

    @cached_property
    def body(self) -> Body:
        """The request's body."""
        return Body(self.request, self._identity.chunk_verifier)

    async def xml(self, root: str) -> xml_reader.Node:
        """Reads and verifies the body, and returns its root element."""
        if (size := self.body.declared_size) is None or size > _UNAUTHORIZED_XML_BYTES_MAX:
            await self.on_volume(lambda _: None)
        data = await self.body.read_all(xml_reader.XML_BYTES_MAX)
        return await self.backend.start(xml_reader.parse, data, root)

    def owner(self, name: str = "Owner") -> str:
        """Returns the XML that names the tenant, which owns everything that the caller can see."""
        return element(name, fields(ID=self.tenant, DisplayName=self.tenant))

    async def on_client(self, action: Callable[[Client], Result]) -> Result:
        """Calls `action` on a worker thread."""

        def run() -> Result:
            with self.backend.clients.lease("", self._identity.key.token) as client:
                return action(client)

        return await self.backend.start(run)

    async def on_volume(self, action: Callable[[Volume], Result]) -> Result:
        """Calls `action` with the request's bucket, and again if it was replaced."""
        return await self.on_client(lambda it: it.volumes.run(self.bucket, action))

    def in_batch(
        self, function: Callable[[Volume, list[Item]], list[Result | HoldfastError]], item: Item
    ) -> Awaitable[Result]:
        """Calls `function` with `item` and those of concurrent requests, and returns its result."""
        token, host = self._identity.key.token, self.request.exchange.host
        return self.backend.gather(Group(function, token, self.bucket, host, self.hops), item)

    async def get_property(self, name: str) -> str:
        """Returns a property of the bucket, or nothing."""
        settings = await self.on_volume(lambda volume: volume.objects.settings())
        return settings.properties.get(name, "")

    async def set_property(self, name: str, value: str) -> None:
        """Sets a property of the bucket. An empty value removes it."""
        await self.on_volume(lambda volume: volume.objects.configure(properties={name: value}))

    def keep(self, opened: Opened) -> Opened:
        """Keeps a file and its client open until the end of the call. For worker threads."""
        self._kept = self._kept or ExitStack()
        self._kept.enter_context(self.backend.clients.lease("", self._identity.key.token))
        self._kept.enter_context(opened)
        return opened

    def on_close(self, finish: Callable[[], Awaitable[None]]) -> None:
        """Adds work that must end before what the call keeps is closed."""
        self._finishers.append(finish)

    async def close(self) -> None:
        """Ends the call, after its response."""
        for finish in self._finishers:
            await finish()
        if self._kept is not None:
            await self.backend.start(self._kept.close)
