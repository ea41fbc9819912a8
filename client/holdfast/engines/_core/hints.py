"""Reads the `holdfast.*` actions of a request's KV hints, which are untrusted input."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from holdfast.engines._core.counters import Counters

RETAIN_S_MAX = 3_600
_RETAIN_S = 300
_LEASE_CHARACTERS_MAX = 256
_ACTIONS_MAX = 8
_LOG_EVERY_S = 60.0
_RETAIN, _RELEASE, _PREFETCH = "holdfast.retain", "holdfast.release", "holdfast.prefetch"


class _MalformedError(Exception):
    """Hints that cannot be followed. The message is bounded and safe to log."""


@dataclass(frozen=True, slots=True)
class Hints:
    """The cache actions that a request's KV hints ask for."""

    leases: Mapping[str, float] = field(default_factory=dict)
    """How many seconds to retain the request's blocks, by KV lease id. 0 releases the lease."""
    prefetch: bool = False
    """Whether to read the request's blocks from flash even if this engine does not load them."""


class HintReader:
    """Parses `kv_hints` in the format of vLLM and SGLang, given as an object or as parsed JSON."""

    def __init__(
        self,
        retain_s_max: float,
        counters: Counters,
        log: logging.Logger,
        clock: Callable[[], float],
    ) -> None:
        self._retain_s_max = retain_s_max
        self._counters = counters
        self._log = log
        self._clock = clock
        self._quiet_until = -math.inf

    def read(self, envelope: object, session: object = None, session_s: float = 0) -> Hints:
        """Returns the hints of a request, or empty hints if any is malformed.

        Args:
            envelope: The request's `kv_hints`, or None.
            session: Its session id, or None. It is the default lease id.
            session_s: The session's retention if no action retains or releases; 0 for none.
        """
        try:
            leases, prefetch = {}, False
            for kind, payload in _actions(envelope):
                if kind == _PREFETCH:
                    prefetch = True
                else:
                    given = _field(payload, "lease_id", session)
                    lease = _lease(given, f"{kind}: lease_id, or else the session id,")
                    leases[lease] = _seconds(payload) if kind == _RETAIN else 0
            if not leases and session is not None and session_s:
                leases[_lease(session, "session_id")] = session_s
        except _MalformedError as error:
            self._report(error)
            return Hints()
        limit_s = self._retain_s_max
        return Hints({name: min(it, limit_s) for name, it in leases.items() if limit_s}, prefetch)

    def _report(self, error: _MalformedError) -> None:
        self._counters.add("hints_malformed")
        if (now := self._clock()) >= self._quiet_until:
            self._quiet_until = now + _LOG_EVERY_S
            self._log.warning(
                "a request is served without its KV hints: %s (logged at most once a minute; "
                "hints_malformed counts all)",
                error,
            )


def _field(value: object, name: str, default: object = None) -> object:
    found = value.get(name) if isinstance(value, Mapping) else getattr(value, name, None)
    return default if found is None else found


def _actions(envelope: object) -> list[tuple[str, object]]:
    """Returns the type and payload of each action that is addressed to Holdfast."""
    actions = [] if envelope is None else _field(envelope, "actions")
    if not isinstance(actions, list):
        raise _MalformedError('kv_hints must be an object with a list "actions"')
    found: list[tuple[str, object]] = []
    for action in actions:
        kind, payload = _field(action, "action_type"), _field(action, "payload", {})
        if not isinstance(kind, str):
            raise _MalformedError('each action must be an object with a string "action_type"')
        if not kind.startswith("holdfast."):
            continue
        if kind not in (_RETAIN, _RELEASE, _PREFETCH):
            raise _MalformedError(f"{kind[:40]!a} is not {_RETAIN}, {_RELEASE} or {_PREFETCH}")
        if _field(envelope, "protocol_version", "0.1") != "0.1":
            raise _MalformedError('protocol_version must be "0.1"')
        version = _field(action, "action_version", "1")
        if not isinstance(version, str) or version.partition(".")[0] != "1":
            raise _MalformedError(f'{kind}: action_version must be "1" or "1.x"')
        if not isinstance(payload, Mapping):
            raise _MalformedError(f"{kind}: payload must be an object")
        if len(found) == _ACTIONS_MAX:
            raise _MalformedError(f"a request may have at most {_ACTIONS_MAX} holdfast actions")
        found.append((kind, payload))
    return found


def _lease(value: object, name: str) -> str:
    if isinstance(value, str) and 0 < len(value) <= _LEASE_CHARACTERS_MAX and value.isprintable():
        return value
    raise _MalformedError(f"{name} must be 1 to {_LEASE_CHARACTERS_MAX} printable characters")


def _seconds(payload: object) -> float:
    seconds = _field(payload, "ttl_s", _RETAIN_S)
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not seconds > 0:
        raise _MalformedError(f"{_RETAIN}: ttl_s must be a number of seconds above 0")
    return max(seconds, 1)
