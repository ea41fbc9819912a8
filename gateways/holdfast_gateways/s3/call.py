"""An authenticated S3 request, with the methods through which it calls the cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, AsyncExitStack
from functools import cached_property
from typing import Any, TypeVar

from holdfast import Objects, Volume
from holdfast_gateways.runtime.client import Client
from holdfast_gateways.s3.auth.authenticator import Identity
from holdfast_gateways.s3.config import S3Config
from holdfast_gateways.s3.payload.body import Body
from holdfast_gateways.s3.protocol import xml_reader
from holdfast_gateways.s3.protocol.request import Request
from holdfast_gateways.s3.protocol.xml_writer import element, fields
from holdfast_kvstore.runtime.waiting import on_loop

_UNAUTHORIZED_XML_BYTES_MAX = 256 << 10
"""A larger XML body is read only once the key is known to have access to the bucket."""
Result = TypeVar("Result")
Opened = TypeVar("Opened", bound=AbstractContextManager[Any])


class Call:
    """The argument of each handler. It calls the cluster with the caller's own access key."""

    def __init__(
        self,
        request: Request,
        identity: Identity,
        client: Client,
        held: AsyncExitStack,
        config: S3Config,
    ) -> None:
        self.request = request
        self.bucket, self.key = request.bucket, request.key
        self.headers, self.query = request.headers, request.query
        self.tenant = identity.key.tenant
        self.is_anonymous = identity.is_anonymous
        self.hops = request.hops()
        self.config, self.region = config, config.region
        self.held = held
        """The request's resources, which are released after the response."""
        self._client = client
        self._identity = identity

    @cached_property
    def body(self) -> Body:
        return Body(self.request, self._identity.chunk_verifier)

    async def xml(self, root: str) -> xml_reader.Node:
        if (size := self.body.declared_size) is None or size > _UNAUTHORIZED_XML_BYTES_MAX:
            await self.on_volume(lambda _: None)
        data = await self.body.read_all(xml_reader.XML_BYTES_MAX)
        return await asyncio.to_thread(xml_reader.parse, data, root)

    def owner(self, name: str = "Owner") -> str:
        """Returns the XML that names the tenant, which owns everything that the caller can see."""
        return element(name, fields(ID=self.tenant, DisplayName=self.tenant))

    async def on_client(self, action: Callable[[Client], Result]) -> Result:
        """Calls a blocking `action` in a greenlet, so that it does not block the event loop."""
        return await on_loop(lambda: action(self._client))

    async def on_volume(self, action: Callable[[Volume], Result]) -> Result:
        """Calls `action` with the bucket's volume, and again if the cached handle was stale."""
        return await on_loop(lambda: self._client.volumes.run(self.bucket, action))

    def on_objects(self, action: Callable[[Objects], Awaitable[Result]]) -> Awaitable[Result]:
        return self._client.volumes.run_async(self.bucket, lambda it: action(self.objects(it)))

    def objects(self, volume: Volume) -> Objects:
        """Returns a volume's objects. Unsigned requests do not follow symbolic links, because a
        link's target has its own ACL."""
        return volume.objects if self.is_anonymous else volume.objects.following_links

    async def get_property(self, name: str) -> str:
        settings = await self.on_volume(lambda volume: volume.objects.settings())
        return settings.properties.get(name, "")

    async def set_property(self, name: str, value: str) -> None:
        """Sets a property of the bucket. An empty value removes it."""
        await self.on_volume(lambda volume: volume.objects.configure(properties={name: value}))

    def keep(self, opened: Opened) -> Opened:
        self.held.enter_context(opened)
        return opened
