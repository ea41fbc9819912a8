"""SASL PLAIN. The cluster checks the key, and audits its refusal with the client's address."""

from __future__ import annotations

import asyncio

from kio.schema.errors import ErrorCode

from holdfast.errors import InvalidArgument, PermissionDenied, Unauthenticated
from holdfast_gateways.kafka.codec import MalformedError, Request, Response
from holdfast_gateways.kafka.errors import KafkaError
from holdfast_gateways.kafka.session import Call
from holdfast_gateways.runtime.claims import is_well_formed
from holdfast_gateways.runtime.refusals import Refusal
from holdfast_kvstore.objects.access import KEY_ID, token_of

_FAILURE_DELAY_S = 0.2
_REFUSED = (
    "Authentication failed: give an access key's id and secret, or a tenant's name and API key, "
    "as the user name and password. The key may also have expired or been revoked."
)


async def handshake(call: Call, request: Request) -> Response:
    """Agrees on the SASL mechanism, which must be PLAIN."""
    session = call.session
    if session.has_mechanism:
        raise MalformedError("the client began a second SASL exchange")
    if request.mechanism != "PLAIN":
        session.is_ending = True
        error = KafkaError(ErrorCode.unsupported_sasl_mechanism)
        return {**call.failed(error), "mechanisms": ["PLAIN"]}
    session.has_mechanism, session.awaits_token = True, call.version == 0
    return {"mechanisms": ["PLAIN"]}


async def authenticate(call: Call, request: Request) -> Response:
    """Checks the user name and password. If the cluster is unreachable, closes the connection
    instead of refusing, because clients do not retry after a refusal."""
    session, host = call.session, call.session.caller.host
    if call.tenant or not session.has_mechanism:
        raise MalformedError("SaslAuthenticate does not follow SaslHandshake")
    acting_as, _, rest = request.auth_bytes.decode(errors="replace").partition("\0")
    user, _, password = rest.partition("\0")
    tenant, key = ("", token_of(user, password)) if KEY_ID.fullmatch(user) else (user, password)
    message = _REFUSED
    try:
        if acting_as in ("", user) and is_well_formed(key) and user:
            session.log_in(await call.broker.backend.log_in(tenant, key, host))
            return {}
    except Unauthenticated:
        pass
    except PermissionDenied as error:  # The tenant is suspended.
        message = f"Authentication failed: {error.message}"
    except InvalidArgument:  # No tenant has such a name.
        _report(call, host)
    except Exception as error:
        raise MalformedError(f"cannot check the client's key: {error}") from None
    else:
        _report(call, host)
    session.is_ending = True
    await asyncio.sleep(_FAILURE_DELAY_S)
    raise KafkaError(ErrorCode.sasl_authentication_failed, message)


def _report(call: Call, host: str) -> None:
    reason = "the user name or password is malformed"
    call.broker.refusals.add(Refusal(host, action="SaslAuthenticate", reason=reason))
