"""Decides whether a role trusts a token, from the token's verified claims."""

from __future__ import annotations

import json
import re
from fnmatch import fnmatchcase
from typing import Any

from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.auth.issuers import refusal
from holdfast_proto import identity_pb2 as pb

_PATTERNS_MAX = 32
_CHARACTERS_MAX = 256
_LIFETIME_MS_MIN = 2_000
_LIFETIME_MS_MAX = 12 * 3_600_000
_VERIFIABLE = ("email", "phone_number")
"""The standard claims that count only if the token also has `NAME_verified`."""
_SELF_ASSERTED = re.compile(
    r"/?((given_|family_|middle_|nick)?name|preferred_username|profile|picture|website|gender"
    r"|birthdate|zoneinfo|locale|address(/.*)?)"
)
"""Matches the standard claims of a profile, which users choose and issuers do not verify."""


def check_trust(trust: pb.RoleTrust) -> None:
    """Raises InvalidArgument if the trust rules of a role are not valid."""
    if not trust.claims or not all(each.patterns for each in trust.claims):
        raise InvalidArgument(
            "a role needs at least one claim, such as sub, and a pattern for each: to trust every "
            "subject of the issuer, give sub the pattern '*'"
        )
    patterns = [pattern for each in trust.claims for pattern in each.patterns]
    if len(patterns) > _PATTERNS_MAX:
        raise InvalidArgument(f"a role can have at most {_PATTERNS_MAX} patterns")
    for text in (trust.audience, *(each.claim for each in trust.claims), *patterns):
        if not 0 < len(text) <= _CHARACTERS_MAX:
            raise InvalidArgument(
                f"a role's audience, claims and patterns have 1 to {_CHARACTERS_MAX} characters"
            )
    if problem := _self_asserted(trust):
        raise InvalidArgument(problem)
    if not _LIFETIME_MS_MIN <= trust.lifetime_ms <= _LIFETIME_MS_MAX:
        raise InvalidArgument("the lifetime of a role's keys must be from 2 seconds to 12 hours")


def check_claims(trust: pb.RoleTrust, claims: dict[str, Any]) -> None:
    """Raises Unauthenticated unless `claims` satisfy `trust`. The error reveals no pattern."""
    if trust.audience not in (audiences := _values(claims, "aud")):
        raise refusal(f"its audience {audiences!r:.200} is not the role's")
    if problem := _self_asserted(trust):  # An earlier release has stored the role.
        raise refusal(problem, Reason.NOT_TRUSTED)
    for each in trust.claims:
        if not (values := _values(claims, each.claim)):
            raise refusal(_why_missing(claims, each.claim), Reason.NOT_TRUSTED)
        verified = _values(claims, f"{each.claim}_verified")
        if (verified or each.claim.rpartition("/")[2] in _VERIFIABLE) and verified != ["true"]:
            raise refusal(
                f"the issuer has not verified its claim {each.claim!r}: {each.claim}_verified must "
                "be true",
                Reason.NOT_TRUSTED,
            )
        patterns = [re.sub(r"([?[])", r"[\1]", it) for it in each.patterns]  # Only "*" is special.
        if not any(fnmatchcase(value, pattern) for value in values for pattern in patterns):
            raise refusal(
                f"its claim {each.claim!r} matches none of the role's patterns", Reason.NOT_TRUSTED
            )


def _why_missing(claims: dict[str, Any], name: str) -> str:
    """Explains an absent claim. A source that the token names for it is never contacted."""
    is_overage = _values(claims, "/_claim_names/groups") or _values(claims, "hasgroups") == ["true"]
    if is_overage and name.removeprefix("/") == "groups":
        return (
            "the issuer has left out its claim 'groups', as the subject is in too many groups "
            "(Microsoft Entra's overage): have the issuer send only the groups that are assigned "
            "to the application, or trust app roles with the claim 'roles'"
        )
    return f"its claim {name!r} is missing or empty"


def _self_asserted(trust: pb.RoleTrust) -> str:
    for each in trust.claims:
        if _SELF_ASSERTED.fullmatch(each.claim):
            return (
                f"a role cannot trust the claim {each.claim!r}, which users may choose themselves: "
                "use sub, groups or email"
            )
    return ""


def _values(claims: dict[str, Any], name: str) -> list[str]:
    """Returns a claim, or the items of a list. Numbers and Booleans are written as in JSON."""
    steps = [name]
    if name.startswith("/"):
        steps = [step.replace("~1", "/").replace("~0", "~") for step in name[1:].split("/")]
    found: Any = claims
    for step in steps:
        found = found.get(step) if isinstance(found, dict) else None
    return [
        item if isinstance(item, str) else json.dumps(item)
        for item in (found if isinstance(found, list) else [found])
        if isinstance(item, str | int)
    ]
