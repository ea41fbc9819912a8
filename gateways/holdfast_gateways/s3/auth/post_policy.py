"""The signed policy of a browser's upload, which says what its form may contain."""

from __future__ import annotations

import base64
import hmac
import json
import re
from collections.abc import Mapping
from typing import Any

from holdfast_gateways.runtime import sigv4
from holdfast_gateways.runtime.dates import parse_date
from holdfast_gateways.s3.auth.sigv4 import check_life, mismatch
from holdfast_gateways.s3.payload.form import Form
from holdfast_gateways.s3.protocol.errors import S3Error

_VERSION_2 = ("awsaccesskeyid", "signature")
_VERSION_4 = ("x-amz-algorithm", "x-amz-credential", "x-amz-date", "x-amz-signature")
SIGNATURE_FIELDS = frozenset(["policy", *_VERSION_2, *_VERSION_4])
_NEED_NO_CONDITION = re.compile(
    r"policy|awsaccesskeyid|(x-amz-)?signature|x-(ignore|amz-checksum)-.*"
)
_CREDENTIAL = re.compile(r"([^/]+)/([0-9]{8}/[!-.0-~]{0,64}/s3/aws4_request)")
_EXPIRATION = re.compile(r"[0-9-]{10}T[0-9:.]{8,18}Z")


class PolicySignature:
    """The signature of a form, of version 2 or 4. Raises S3Error."""

    def __init__(self, fields: Mapping[str, str]) -> None:
        is_version_4 = "x-amz-signature" in fields or "x-amz-credential" in fields
        for name in ("policy", *(_VERSION_4 if is_version_4 else _VERSION_2)):
            if name not in fields:
                raise S3Error("InvalidArgument", f"a signed form needs {name}, before the file")
        self._fields, self._scope = fields, ""
        self.key_id = fields.get("awsaccesskeyid", "")
        if is_version_4:
            found = _CREDENTIAL.fullmatch(fields["x-amz-credential"])
            if found is None or fields["x-amz-algorithm"] != sigv4.ALGORITHM:
                raise S3Error(
                    "InvalidArgument",
                    f"x-amz-algorithm must be {sigv4.ALGORITHM}, and x-amz-credential "
                    "KEY_ID/DATE/REGION/s3/aws4_request",
                )
            self.key_id, self._scope = found.groups()

    def verify(self, secret: str) -> None:
        """Raises S3Error unless the policy was signed with `secret`."""
        policy = self._fields["policy"]
        if self._scope:
            key = sigv4.signing_key(secret, self._scope)
            is_signed = sigv4.is_signed(key, policy, self._fields["x-amz-signature"])
        else:
            expected = base64.b64encode(hmac.digest(secret.encode(), policy.encode(), "sha1"))
            is_signed = hmac.compare_digest(expected, self._fields["signature"].encode())
        if not is_signed:
            raise mismatch("policy")


def enforce(form: Form, bucket: str, now_s: float) -> None:
    """Checks the fields against the policy, and limits the size of the file. Raises S3Error."""
    expires_at_s, conditions = _parse(form.fields["policy"])
    comparisons = []
    for condition in conditions:
        match condition:
            case ["content-length-range", int(least), int(most)] if 0 <= least <= most:
                form.size_min, form.size_max = max(form.size_min, least), min(form.size_max, most)
            case [str(how), str(name), str(value)] if (
                how.lower() in ("eq", "starts-with") and name[:1] == "$"
            ):
                comparisons.append((how.lower(), name[1:].lower(), value))
            case dict() if condition and all(isinstance(it, str) for it in condition.values()):
                comparisons += [("eq", name.lower(), value) for name, value in condition.items()]
            case _:
                raise _invalid(f"{json.dumps(condition)} is not a condition")
    check_life(expires_at_s, expires_at_s - now_s, now_s, "policy")
    fields = {**form.fields, "bucket": bucket}
    for how, name, value in comparisons:
        given = fields.get(name, "")
        # A browser takes the last of several types, so each must meet the condition.
        items = [it.strip() for it in given.split(",")] if name == "content-type" else [given]
        if not (given == value if how == "eq" else all(it.startswith(value) for it in items)):
            text = json.dumps([how, f"${name}", value])
            raise S3Error("AccessDenied", f"the form does not meet the policy's condition {text}")
    for name in sorted(fields.keys() - {name for _, name, _ in comparisons}):
        if not _NEED_NO_CONDITION.fullmatch(name):
            raise S3Error("AccessDenied", f"the policy has no condition for the field {name!r}")


def _parse(policy: str) -> tuple[int, list[Any]]:
    try:
        document = json.loads(base64.b64decode("".join(policy.split()), validate=True))
    except (ValueError, RecursionError):
        raise _invalid("it is not JSON in base64") from None
    match document:
        case {"expiration": str(expiration), "conditions": list(conditions)}:
            expires_at_s = parse_date(expiration) if _EXPIRATION.fullmatch(expiration) else None
            if expires_at_s is None:
                raise _invalid("its expiration must be like 2025-01-02T03:04:05Z")
            return expires_at_s, conditions
    raise _invalid("it needs an expiration and a list of conditions")


def _invalid(reason: str) -> S3Error:
    return S3Error("InvalidPolicyDocument", f"the policy is not valid: {reason}")
