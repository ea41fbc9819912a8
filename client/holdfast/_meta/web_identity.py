"""Calls to the metadata cluster with the key of a role, which is renewed from a token file."""

from __future__ import annotations

import copy
import logging
import os
import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from threading import Event
from time import monotonic
from typing import Any

from holdfast._meta.credentials import TenantCredential
from holdfast._meta.metadata_methods import ASSUME_ROLE, AUTHENTICATE
from holdfast.errors import (
    Closed,
    ConfigInvalid,
    HoldfastError,
    InvalidArgument,
    Unauthenticated,
    Unavailable,
)
from holdfast_kvstore.checks import check_text
from holdfast_kvstore.metadata.calls import Method, Reply, TlsPems
from holdfast_kvstore.metadata.client import ATTEMPT_S, MetadataClient
from holdfast_kvstore.objects.access import token_of
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.backoff import Backoff
from holdfast_kvstore.security.roles import SESSION_BYTES, read_token, split_role
from holdfast_kvstore.settings.config_file import expand_home
from holdfast_proto import identity_pb2 as pb

_LOG = logging.getLogger("holdfast")
_BACKOFF = Backoff(0.1, 2.0, jitter=0.5)
_RENEWALS_MAX = 8
_AWS_ACCOUNT = re.compile(r"(arn:[a-z-]+:iam::)?[0-9]+[:/]")
_CURABLE = (Reason.ISSUER_DOWN, Reason.TOKEN_EXPIRED, Reason.TOKEN_INVALID, Reason.NOT_TRUSTED)
"""The refusals that a new token file or a changed role can fix. A revocation is permanent."""


@dataclass(frozen=True, slots=True)
class WebIdentity:
    """A role, and the file of the OIDC token with which a client assumes it."""

    tenant: str
    name: str
    token_file: Path

    @property
    def role(self) -> str:
        """The role as `connect` takes it."""
        return f"{self.tenant}/{self.name}"

    def check_token_file(self) -> None:
        """Raises ConfigInvalid unless the file has a token, and can be read more than once."""
        with suppress(OSError):  # `read_token` below reports this error.
            if self.token_file.is_fifo():
                raise ConfigInvalid(
                    f"token file {self.token_file} is a pipe, which a renewal cannot read again"
                )
        read_token(self.token_file)

    @classmethod
    def configured(
        cls, role: str | None = None, token_file: str | Path | None = None
    ) -> WebIdentity | None:
        """Returns the identity in the arguments, or in HOLDFAST_ROLE and HOLDFAST_TOKEN_FILE.

        Without arguments, HOLDFAST_KEY takes precedence. Raises ConfigInvalid and InvalidArgument.
        """
        variables = os.environ
        is_in_variables = variables.get("HOLDFAST_ROLE") and not variables.get("HOLDFAST_KEY")
        if role is None and token_file is None and not is_in_variables:
            return None
        role = variables.get("HOLDFAST_ROLE") if role is None else role
        token_file = variables.get("HOLDFAST_TOKEN_FILE") if token_file is None else token_file
        if not role or not token_file:
            raise ConfigInvalid(
                "a role and a token file go together: pass both, or set HOLDFAST_ROLE and "
                "HOLDFAST_TOKEN_FILE"
            )
        check_text("role", role)
        if not isinstance(token_file, Path):
            check_text("token_file", token_file)
        return cls(*split_role(role), expand_home(token_file).absolute())

    @classmethod
    def of_aws_variables(cls) -> WebIdentity | None:
        """Returns the identity in AWS_ROLE_ARN and AWS_WEB_IDENTITY_TOKEN_FILE, if any.

        An ARN with a numeric account id is ignored, because that role and its token are for AWS.
        """
        role, path = os.environ.get("AWS_ROLE_ARN"), os.environ.get("AWS_WEB_IDENTITY_TOKEN_FILE")
        if not role or not path or _AWS_ACCOUNT.match(role.strip()):
            return None
        try:
            return cls.configured(role, path)
        except InvalidArgument as error:
            _LOG.warning("AWS_ROLE_ARN is ignored: %s", error.message)
            return None


class RoleClient(MetadataClient):
    """A metadata client that obtains and renews a role's access key. Renewals need no lock, because
    they keep the key's id, and concurrent renewals return the same key."""

    def __init__(
        self,
        addresses: Iterable[str],
        credential: TenantCredential,
        tls: TlsPems | None,
        identity: WebIdentity,
    ) -> None:
        self.credential = copy.copy(credential)
        super().__init__(addresses, self.credential, tls)
        self._identity = identity
        self._session = os.urandom(SESSION_BYTES)
        self._renew_at_s = 0.0
        self.on_key_ended: Callable[[], None] = lambda: None
        """Called when the cluster has refused the key, whose tickets have then ended too."""

    def call(
        self, method: Method[Reply], request: Any, deadline_s: float, cancelled: Event | None = None
    ) -> Reply:
        """Makes the call. If the cluster refuses the key, renews the key and retries."""
        end_s = monotonic() + deadline_s
        if not self.credential.key:
            self._wait_for_key(end_s, (Reason.ISSUER_DOWN,))
        elif method.path == AUTHENTICATE.path and monotonic() >= self._renew_at_s:
            # Renew the key now. The background thread makes this call, so no user waits for it.
            try:
                self._renew(deadline_s)
            except Closed:
                raise
            except HoldfastError as error:
                _LOG.warning("failed to renew the key of role %s: %s", self._identity.role, error)
        for _ in range(_RENEWALS_MAX):
            try:
                return super().call(method, request, deadline_s, cancelled)
            except Unauthenticated as error:
                if error.reason is Reason.NOT_APPLIED and hasattr(request, "sequence"):
                    # Use a new sequence number, as the cluster replays its refusal for the old one.
                    request.sequence += 1
            self.on_key_ended()
            self._wait_for_key(end_s, _CURABLE)
        raise Unavailable(f"the keys of role {self._identity.role} keep ending before their use")

    def _wait_for_key(self, end_s: float, curable: tuple[Reason, ...]) -> None:
        """Retries the renewal until `end_s` while the refusal's reason is in `curable`. It then
        raises Unavailable, not the refusal, so that a mount keeps its unsent writes."""
        for pause_s in _BACKOFF.pauses():
            try:
                self._renew(max(ATTEMPT_S, end_s - monotonic()))
                return
            except HoldfastError as error:
                if error.reason not in curable:
                    raise
                if monotonic() >= end_s:
                    message = f"cannot get a key of role {self._identity.role}: {error.message}"
                    raise Unavailable(message, **error.details) from None
            self._pause(min(pause_s, end_s - monotonic()))

    def _renew(self, deadline_s: float) -> None:
        identity, started_s = self._identity, monotonic()
        try:
            token = read_token(identity.token_file)
        except ConfigInvalid as error:
            raise Unauthenticated(error.message, reason=Reason.TOKEN_INVALID) from None
        request = pb.AssumeRoleRequest(
            tenant=identity.tenant, name=identity.name, token=token, session=self._session
        )
        reply = super().call(ASSUME_ROLE, request, deadline_s)
        self.credential.use_key(token_of(reply.key.id, reply.secret))
        life_s = (reply.key.expires_at_ms - reply.key.last_used_at_ms) / 1000
        self._renew_at_s = started_s + life_s / 2
