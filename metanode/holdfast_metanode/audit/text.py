"""Makes callers' text fit for an audit record: bounded, and without credentials."""

from __future__ import annotations

import re

from holdfast_kvstore.objects.limits import PATH_BYTES_MAX
from holdfast_kvstore.security.audit import STATEMENT_CHARACTERS_SENT

_TEXT_BYTES_MAX = PATH_BYTES_MAX + 64
_STATEMENT_BYTES_MAX = 8 << 10
_SECRET_CHARACTERS_MAX = 512
_CREDENTIAL = re.compile(
    r"(hfk_HF[A-Z2-7]{18}_)[a-z2-7]{40}"
    r"|(hf[a-z]{1,16}_[0-9]{1,18}_[0-9a-f]{16}_)[0-9a-f]{64}"
    r"|(?<![A-Za-z0-9_-])(hf_)[A-Za-z0-9_-]{43}(?![A-Za-z0-9_-])"
)
"""Matches only complete credentials, so that a name that merely starts like one is not masked. The
capture groups hold the prefix that is not secret."""
_NAMED_SECRET = re.compile(
    r"""((?:secret|password|token|credential)\w{0,32}['"]?\s{0,8}(?:=>?)?\s{0,8}')"""
    r"[^'\s*()]{1,512}(?=')",
    re.IGNORECASE,
)
"""Matches a quoted value after a word such as "password". Values with spaces or parentheses do not
match, so that a caller cannot use the masking to hide SQL from the audit log."""


def cleaned(text: str) -> str:
    """Returns `text` with the secret part of any key or token masked, cut to about 1 KiB."""
    if "hf" in text:
        text = _CREDENTIAL.sub(r"\1\2\3***", text[: 2 * _TEXT_BYTES_MAX])
    if len(text) <= _TEXT_BYTES_MAX // 4:
        return text
    return text.encode()[:_TEXT_BYTES_MAX].decode(errors="ignore")


def cleaned_statement(text: str, own_secret: str) -> str:
    """Returns an SQL statement cut to 8 KiB, with credentials and named secrets masked."""
    masked = _CREDENTIAL.sub(r"\1\2\3***", text.replace(own_secret, "***"))
    masked = _NAMED_SECRET.sub(r"\1***", masked)
    if len(text) >= STATEMENT_CHARACTERS_SENT:  # Truncation may have split a secret.
        masked = masked[:-_SECRET_CHARACTERS_MAX]
    elif len(masked.encode()) <= _STATEMENT_BYTES_MAX:
        return masked
    return masked.encode()[:_STATEMENT_BYTES_MAX].decode(errors="ignore") + " [truncated]"
