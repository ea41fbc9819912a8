"""The settings of an S3 gateway."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from holdfast.errors import ConfigInvalid
from holdfast_gateways.runtime.config import GatewayConfig
from holdfast_kvstore.checks import check_integer
from holdfast_kvstore.objects.access import KEY_ID_CHARACTERS
from holdfast_kvstore.settings.addresses import is_loopback, split_address

DEFAULT_REGION = "us-east-1"
_NAME = re.compile(r"[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?")


@dataclass(frozen=True, slots=True)
class S3Config:
    """The S3 gateway's settings. Invalid values raise InvalidArgument or ConfigInvalid."""

    gateway: GatewayConfig
    token: Callable[[], str]
    domains: Sequence[str] = ("localhost",)
    """Host names of the gateway. A request for `BUCKET.DOMAIN` addresses that bucket."""
    region: str = DEFAULT_REGION
    """What buckets report as their location. Signatures for any region are accepted."""
    connections_max: int = 1024
    anonymous_key: str = ""
    """The id of the access key that is used for unsigned requests, if a public ACL allows them."""

    def __post_init__(self) -> None:
        check_integer("connections_max", self.connections_max, 1, 65_536)
        if self.anonymous_key and len(self.anonymous_key) != KEY_ID_CHARACTERS:
            raise ConfigInvalid("--anonymous-key takes the id of an access key, without its secret")
        if self.anonymous_key and not is_loopback(split_address(self.gateway.listener.address)[0]):
            raise ConfigInvalid(
                "--anonymous-key serves requests without authentication, so the gateway must "
                "listen on loopback: publish it through a reverse proxy"
            )
        domains = sorted((domain.lower() for domain in self.domains), key=len, reverse=True)
        object.__setattr__(self, "domains", tuple(domains))
        for domain in domains:
            if not _NAME.fullmatch(domain):
                raise ConfigInvalid(f"domain {domain!r} is not a host name, such as s3.example.com")
        if not _NAME.fullmatch(self.region) or len(self.region) > 64:
            raise ConfigInvalid(f"region {self.region!r} is not a name such as {DEFAULT_REGION}")
