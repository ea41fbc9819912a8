"""The table of gateways that the commands `up`, `env`, `gateway` and `init` use.

Everything else about the gateway NAME is in the package `holdfast_gateways.NAME`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from importlib.util import find_spec
from typing import Literal

from holdfast.errors import InvalidArgument

_MODULES_OF_EXTRA = {
    "": (),
    "streams": ("kio",),
    "tables": ("duckdb", "fastavro", "pyarrow", "pyiceberg"),
    "vectors": ("lance", "pyarrow"),
}


@dataclass(frozen=True, slots=True)
class GatewayKind:
    """What the commands must know about one gateway."""

    name: str
    port: int
    scheme: str = ""
    """The scheme of its URL without TLS. Empty if clients take `host:port`."""
    extra: str = ""
    """The name of the package extra that has the gateway's dependencies, if it needs one."""
    token: Literal["unused", "optional", "required"] = "optional"
    """Whether the gateway takes a gateway token. An optional token is used only for auditing."""
    needs: tuple[str, ...] = ()
    """The gateways whose URLs it takes as `--NAME-url`. A local cluster starts them too."""
    in_all: bool = True
    """Whether `--serve all` includes it."""
    is_stateless: bool = False
    """Whether several processes can share its port."""

    def url(self, address: str) -> str:
        """Returns what clients are given for a gateway at `address` that has no TLS."""
        return f"{self.scheme}://{address}" if self.scheme else address

    def missing_extra(self) -> str | None:
        """Returns what to install if the gateway cannot run in this environment."""
        if all(find_spec(module) for module in _MODULES_OF_EXTRA[self.extra]):
            return None
        advice = f"pip install '.[{self.extra}]' in a checkout"
        return f"the {self.name} gateway needs an extra: {advice}"


SITE_GATEWAY = GatewayKind("site", 7380, token="unused", in_all=False)
"""The gateway between sites. A cluster runs one. It gets the cluster secret and no certificate."""
_KINDS = (
    GatewayKind("grpc", 7310, is_stateless=True),
    GatewayKind("s3", 7320, "http", token="required", is_stateless=True),
    GatewayKind("iceberg", 7350, "http", extra="tables", needs=("s3",)),
    GatewayKind("console", 7330, "http"),
    GatewayKind("vectors", 7370, "http", extra="vectors", token="required"),
    GatewayKind("kafka", 7340, extra="streams", token="required"),
    GatewayKind("sql", 7360, "grpc", extra="tables", token="required"),
    SITE_GATEWAY,
)
GATEWAYS = {kind.name: kind for kind in _KINDS}


def select_gateways(serve: Sequence[str]) -> tuple[str, ...]:
    """Returns the names of the gateways to run, with those that they need.

    "all" skips gateways whose package extra is missing. Naming such a gateway raises
    InvalidArgument.
    """
    names = _split(serve)
    if unknown := names - {"all", *GATEWAYS}:
        raise InvalidArgument(
            f"there is no gateway named {min(unknown)!r}: choose from {', '.join(GATEWAYS)}, or all"
        )
    chosen = set()
    for kind in GATEWAYS.values():
        if kind.name in names or ("all" in names and kind.in_all):
            if (missing := kind.missing_extra()) is None:
                chosen |= {kind.name, *kind.needs}
            elif kind.name in names:
                raise InvalidArgument(missing)
    return tuple(name for name in GATEWAYS if name in chosen)


def left_out(serve: Sequence[str]) -> list[str]:
    """Returns the reason for each gateway that "all" leaves out for lack of its extra."""
    reasons = (kind.missing_extra() for kind in _KINDS if kind.in_all and "all" in _split(serve))
    return [reason for reason in reasons if reason]


def _split(serve: Sequence[str]) -> set[str]:
    texts = [serve] if isinstance(serve, str) else serve
    return {name.strip() for text in texts for name in str(text).split(",")} - {""}
