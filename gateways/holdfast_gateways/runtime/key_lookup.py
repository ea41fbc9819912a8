"""Finds the secrets of access keys, for protocols whose requests are signed."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import islice

import structlog

from holdfast import GatewayClient
from holdfast.errors import (
    Busy,
    ConfigInvalid,
    FailedPrecondition,
    HoldfastError,
    NotFound,
    Unauthenticated,
    Unavailable,
)
from holdfast_kvstore.objects.access import KEY_ID, KEY_IDS_PER_CALL_MAX, token_of
from holdfast_kvstore.runtime.lru import LruCache
from holdfast_kvstore.runtime.waiting import on_loop
from holdfast_kvstore.security.bearer import GATEWAY_TOKEN
from holdfast_kvstore.security.secret import load_secret

_KEYS_MAX = 16_384
_KEEP_S = 600.0
"""How long a secret is cached. Revocations still apply at once, as the cluster checks each call."""
_WAITING_MAX = 4 * KEY_IDS_PER_CALL_MAX
_PAUSE_S = 0.1
"""The pause after a lookup of an unknown id. However many unknown ids callers send, the cluster
then gets at most ten lookups a second."""
_DERIVED_TOKEN_LIFE_S = 86_400
_UNKNOWN = "the access key id is not known: it is wrong, revoked or expired"
_LOG = structlog.get_logger("gateway")


def token_from(reference: str) -> Callable[[], str]:
    """Returns a function that reads a gateway token from "file:PATH" or "env:NAME" at each call."""

    def read() -> str:
        token = load_secret(reference, what="gateway token").reveal().decode("latin-1")
        if not GATEWAY_TOKEN.is_well_formed(token):
            raise ConfigInvalid(
                f"{reference} does not hold a gateway token: create one with "
                f"`{GATEWAY_TOKEN.command}`"
            )
        return token

    return read


def token_from_secret(reference: str) -> Callable[[], str]:
    """Returns a function that derives a gateway token from the cluster secret at `reference`."""
    return lambda: GATEWAY_TOKEN.issue(
        load_secret(reference, what="cluster secret"), int(time.time()), _DERIVED_TOKEN_LIFE_S
    )


@dataclass(frozen=True, slots=True)
class KnownKey:
    """An access key with its secret."""

    id: str
    tenant: str
    secret: str = field(repr=False)
    found_at_s: float

    @property
    def token(self) -> str:
        """The key in the form that `ClientCache.lease` takes."""
        return token_of(self.id, self.secret)


class KeyLookup:
    """A cache of access keys, for one event loop. Ids that it lacks are looked up in batches."""

    def __init__(self, client: GatewayClient) -> None:
        self._client = client
        self._known: LruCache[str, KnownKey] = LruCache(_KEYS_MAX)
        self._waiting: dict[str, asyncio.Future[KnownKey | HoldfastError]] = {}
        self._task: asyncio.Task[None] | None = None

    def check(self) -> None:
        """Raises if the cluster refuses the gateway's token. An unreachable cluster is no error."""
        try:
            self._client.find_access_keys([])
        except HoldfastError as error:
            if not error.retryable:
                raise
            _LOG.warning("cannot reach the cluster yet", reason=error.message)

    async def find(self, key_id: str) -> KnownKey:
        """Returns a key. Raises Unauthenticated if there is none, or the errors of the lookup."""
        key = self._known.peek(key_id)
        if key is not None and time.monotonic() - key.found_at_s < _KEEP_S:
            return key
        if not KEY_ID.fullmatch(key_id):
            raise Unauthenticated(f"{_UNKNOWN}; `holdfast key create` makes an access key")
        if key_id not in self._waiting:
            if len(self._waiting) >= _WAITING_MAX:
                raise Busy("the gateway is looking up too many access keys: try again")
            self._waiting[key_id] = asyncio.get_running_loop().create_future()
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._look_up_waiting())
        found = await asyncio.shield(self._waiting[key_id])
        if isinstance(found, HoldfastError):
            raise type(found)(found.message)
        return found

    def forget(self, key_id: str) -> None:
        self._known.pop(key_id)

    async def _look_up_waiting(self) -> None:
        while key_ids := list(islice(self._waiting, KEY_IDS_PER_CALL_MAX)):
            outcomes = await on_loop(partial(self._look_up, key_ids))
            for key_id, outcome in zip(key_ids, outcomes, strict=True):
                self.forget(key_id)
                if isinstance(outcome, KnownKey):
                    self._known.put(key_id, outcome)
                self._waiting.pop(key_id).set_result(outcome)
            if not all(isinstance(outcome, KnownKey) for outcome in outcomes):
                await asyncio.sleep(_PAUSE_S)

    def _look_up(self, key_ids: list[str]) -> list[KnownKey | HoldfastError]:
        try:
            valid = self._client.find_access_keys(key_ids)
            return [self._key(it) if it in valid else Unauthenticated(_UNKNOWN) for it in key_ids]
        except HoldfastError as error:
            # The gateway or the cluster is at fault, so the details go only to the log.
            _LOG.error("cannot look up access keys", reason=error.message)
            failure = Unavailable("the gateway cannot look up access keys: see its log")
            return [failure] * len(key_ids)

    def _key(self, key_id: str) -> KnownKey | HoldfastError:
        try:
            return KnownKey(key_id, *self._client.secret_of(key_id), time.monotonic())
        except (NotFound, FailedPrecondition) as error:
            return Unauthenticated(error.message)
