"""The cluster secret, and the credentials with which its holders authenticate their requests.

A credential is text for one request: "v1:<unix seconds>:<nonce, hex>:<HMAC-SHA256, hex>". The HMAC
covers the method, the body's digest, the time and the nonce, with a key derived from the secret. A
credential is therefore valid only for its own request, and only once.
"""

from __future__ import annotations

import codecs
import hashlib
import heapq
import hmac
import os
import re
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

from holdfast_kvstore.errors import (
    Busy,
    ConfigInvalid,
    HoldfastError,
    InvalidArgument,
    Unauthenticated,
)
from holdfast_kvstore.policies import TIMES
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.settings.config_file import expand_home, resolve_path
from holdfast_kvstore.text import as_utf8

SECRET_BYTES_MIN = 16
SECRET_BYTES_MAX = 4_096
NONCE_BYTES = 16
SIGNATURE_HEADER = "holdfast-signature"
CLOCK_HEADER = "holdfast-clock"
"""The header in which a data node reports its clock, in Unix milliseconds."""
UPGRADE_GUIDE = 'see "Secret files with comments" in docs/operations/upgrading.md'
_FILE_BYTES_MAX = 1 << 16
_COMMENT = re.compile(r"([\s\0\ufeff\u200b]|\x1b\[[0-9;]*m)*(#|(;+|//+)(\s|$))")
"""Matches a comment line in a secret file, even after invisible characters or terminal colors. `;`
and `//` start a comment only before white space, because base64 text may start with `//`."""
_CONTEXT = b"holdfast request credential v1"
_FORM = re.compile(r"v1:(0|[1-9][0-9]{0,18}):([0-9a-f]{32}):([0-9a-f]{64})\Z")


class Secret:
    """Bytes that must not reach a log: neither `repr` nor `str` shows them."""

    __slots__ = ("_value", "accepted", "origin")

    def __init__(self, value: bytes, origin: str = "", others: Sequence[Secret] = ()) -> None:
        """Wraps `value`. The secrets in `others` are accepted too, during a rotation."""
        if not SECRET_BYTES_MIN <= len(value) <= SECRET_BYTES_MAX:
            raise ConfigInvalid(_wrong_size(value, "secret"))
        self._value = bytes(value)
        self.accepted: tuple[Secret, ...] = (self, *others)
        """The secrets whose signatures are accepted. Only this one is used to sign."""
        self.origin = origin
        """Where the secret was read: "file:PATH" or "env:NAME", or empty if that is unknown."""

    def reveal(self) -> bytes:
        """Returns the secret's bytes, which must never be logged or printed."""
        return self._value

    def __repr__(self) -> str:
        return "Secret(***)"

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Secret):
            return NotImplemented
        return hmac.compare_digest(self._value, other._value)

    def __hash__(self) -> int:
        return hash(self._value)

    def __reduce__(self) -> str | tuple[object, ...]:
        raise TypeError("a Secret cannot be pickled")


def load_secret(
    reference: str, environment: Mapping[str, str] = os.environ, what: str = "secret"
) -> Secret:
    """Reads the secret or API key that `reference` names: "file:PATH" or "env:NAME".

    Each line is one secret: the first signs, and all are accepted. Comment lines, blank lines, byte
    order marks and surrounding white space are ignored. Raises ConfigInvalid if there is no secret,
    or one is too short or too long. Error messages call the secret `what`.
    """
    scheme, _, where = reference.partition(":")
    if scheme not in ("file", "env") or not where:
        # The message omits the reference, because it may be the secret itself.
        raise ConfigInvalid(
            f'the {what} must be given as "file:PATH" or "env:NAME", not as literal text'
        )
    if scheme == "env":
        found = environment.get(where)
        if found is None:
            raise ConfigInvalid(f"environment variable {where} of the {what} is not set")
        return _parse(reference, found.encode(errors="surrogateescape"), what)
    try:
        with expand_home(where).open("rb") as file:
            data = file.read(_FILE_BYTES_MAX + 1)
    except OSError as error:
        raise ConfigInvalid(
            f"file {where} of the {what} cannot be read: {error.strerror}"
        ) from error
    if len(data) > _FILE_BYTES_MAX:
        raise ConfigInvalid(f"file {where} of the {what} is larger than {_FILE_BYTES_MAX} bytes")
    return _parse(reference, data, what)


def reference_beside(configuration: Path, reference: str) -> str:
    """Resolves a relative "file:PATH" reference against the configuration file's folder."""
    scheme, _, where = reference.partition(":")
    if scheme != "file" or not where:
        return reference
    return f"file:{resolve_path(configuration, where)}"


def value_lines(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yields the number and text of each line of a secret file that is not blank or a comment."""
    for number, raw in enumerate(as_utf8(data).splitlines(), start=1):
        # Concatenated files have byte order marks on later lines, too.
        line = raw.strip().removeprefix(codecs.BOM_UTF8).strip()
        if line and not _COMMENT.match(line.decode(errors="replace")):
            yield number, line


def _parse(reference: str, data: bytes, what: str) -> Secret:
    values = []
    for number, line in value_lines(data):
        if not SECRET_BYTES_MIN <= len(line) <= SECRET_BYTES_MAX:
            raise ConfigInvalid(f"{reference}: {_wrong_size(line, what)} (line {number})")
        values.append(line)
    if not values:
        raise ConfigInvalid(
            f"{reference} holds no {what}: it is empty or has only comments, such as lines that "
            f"start with '#'. If an earlier release used such a line, {UPGRADE_GUIDE}"
        )
    return Secret(values[0], reference, [Secret(value) for value in values[1:]])


def _wrong_size(value: bytes, what: str) -> str:
    return f"{what} has {len(value)} bytes, it must have {SECRET_BYTES_MIN} to {SECRET_BYTES_MAX}"


class ReplayCache:
    """A bounded, thread-safe set of the nonces whose credentials are still valid."""

    def __init__(
        self, entries_max: int = 1 << 21, monotonic_s: Callable[[], int] | None = None
    ) -> None:
        """`entries_max` must exceed a large cluster's number of heartbeats in one nonce lifetime.
        If `monotonic_s` is given, it times the expiry instead of `add`'s `now_s`, which can
        jump."""
        if entries_max < 1:
            raise InvalidArgument(f"entries_max is {entries_max}, it must be at least 1")
        self._entries_max = entries_max
        self._monotonic_s = monotonic_s
        self._noted: set[bytes] = set()
        self._ends: list[tuple[int, bytes]] = []
        """A heap of (expiry, nonce). A queue would not do, because the clock may step back."""
        self._lock = threading.Lock()

    def __len__(self) -> int:
        return len(self._noted)

    def add(self, nonce: bytes, now_s: int, life_s: int) -> bool:
        """Records a nonce for `life_s` seconds. Returns False if it is already recorded.

        Raises Busy when full, because forgetting a nonce early would let it be used twice.
        """
        if self._monotonic_s is not None:
            now_s = self._monotonic_s()
        with self._lock:
            while self._ends and self._ends[0][0] <= now_s:
                self._noted.discard(heapq.heappop(self._ends)[1])
            if nonce in self._noted:
                return False
            if len(self._noted) >= self._entries_max:
                raise Busy(
                    f"the limit of {self._entries_max} authenticated requests within {life_s} s is "
                    "reached: try again"
                )
            self._noted.add(nonce)
            heapq.heappush(self._ends, (now_s + life_s, nonce))
            return True


def body_digest(body: bytes) -> bytes:
    """SHA-256 of a request's serialised body."""
    return hashlib.sha256(body).digest()


def _code(secret: Secret, method: str, digest: bytes, now_s: int, nonce: bytes) -> str:
    key = hmac.digest(secret.reveal(), _CONTEXT, "sha256")
    name = method.encode()
    parts = (len(name).to_bytes(4, "little"), name, len(digest).to_bytes(4, "little"), digest)
    message = b"".join((*parts, now_s.to_bytes(8, "little"), nonce))
    return hmac.digest(key, message, "sha256").hex()


def sign(secret: Secret, method: str, digest: bytes, now_s: int, nonce: bytes) -> str:
    """Returns the credential of one request. Raises InvalidArgument.

    `method` is the full gRPC method name, and `digest` is the `body_digest`, or empty for a stream.
    `now_s` is in Unix seconds, and `nonce` is 16 fresh random bytes.
    """
    if len(nonce) != NONCE_BYTES or now_s < 0:
        raise InvalidArgument(f"a credential needs {NONCE_BYTES} bytes of nonce and a time >= 0")
    return f"v1:{now_s}:{nonce.hex()}:{_code(secret, method, digest, now_s, nonce)}"


def naming_origin(error: HoldfastError, secret: Secret) -> HoldfastError:
    """Returns `error`. If it reports a refused secret, it also names the secret's source."""
    if error.reason is not Reason.SECRET or not secret.origin:
        return error
    message = (
        f"the secret from {secret.origin} is not this cluster's: use the one that its metadata "
        "nodes were started with"
    )
    return Unauthenticated(message, reason=Reason.SECRET)


def verify(
    secret: Secret,
    credential: str,
    method: str,
    digest: bytes,
    now_s: int,
    replays: ReplayCache,
    skew_s: int = TIMES.credential_skew_s,
) -> None:
    """Raises Unauthenticated unless one of `secret.accepted` signed this request's credential.

    It also refuses a credential whose time is more than `skew_s` from `now_s`, or whose nonce is in
    `replays`. Raises Busy when `replays` is full.
    """
    found = _FORM.match(credential)
    if found is None:
        raise Unauthenticated("request has no credential of the form v1:TIME:NONCE:CODE")
    signed_at_s, nonce = int(found[1]), bytes.fromhex(found[2])
    if signed_at_s >= 2**63 or not any(
        hmac.compare_digest(found[3], _code(one, method, digest, signed_at_s, nonce))
        for one in secret.accepted
    ):
        raise Unauthenticated(
            "the secret that this request was signed with is not this cluster's (or the request "
            "was modified in transit)",
            reason=Reason.SECRET,
        )
    if abs(now_s - signed_at_s) > skew_s:
        raise Unauthenticated(
            f"the request was signed at Unix time {signed_at_s}, but the server's time is {now_s}: "
            f"more than {skew_s} s apart; synchronize both clocks",
            verifier_time_s=str(now_s),
        )
    if not replays.add(nonce, now_s, 2 * skew_s + 1):
        raise Unauthenticated("the request's credential was already used (a replayed request)")


def signed_time_s(credential: str) -> int:
    """Returns the Unix time that a credential claims, or 0 if it is malformed."""
    found = _FORM.match(credential)
    return int(found[1]) if found else 0


def verifier_time_s(error: HoldfastError) -> int | None:
    """Returns the server's Unix time if `verify` refused a credential only for clock skew."""
    text = error.details.get("verifier_time_s", "")
    return int(text) if text.isdecimal() else None


def load_api_key(reference: str) -> str:
    """The API key at "file:PATH" or "env:NAME". Raises ConfigInvalid, InvalidArgument."""
    # Latin-1 never fails, so the later validation of the key can report any non-ASCII byte.
    return load_secret(reference, what="tenant's key").reveal().decode("latin-1")
