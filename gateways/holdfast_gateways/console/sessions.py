"""The sessions of logged-in users, which live only in this process's memory."""

from __future__ import annotations

import secrets
import time
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from enum import StrEnum
from threading import Lock
from typing import Any

from holdfast import AdminClient
from holdfast.errors import NotFound

_DOWNLOAD_LINKS_MAX = 16
_DOWNLOAD_LINK_S = 60.0


class Role(StrEnum):
    """The kind of credential that a session was opened with."""

    OPERATOR = "operator"
    TENANT = "tenant"
    ACCESS_KEY = "access_key"


@dataclass(frozen=True, slots=True)
class SessionLimits:
    """How long sessions last, and how many there can be."""

    idle_s: float = 1800.0
    """A session ends after this long without a request."""
    life_s: float = 12 * 3600.0
    """A session ends this long after the login, even if it is in use."""
    per_owner_max: int = 64
    """The most sessions of one owner: a tenant, or all operators together. Above this number, the
    owner's least recently used session ends."""
    total_max: int = 4096
    """The most sessions in all. Above this number, the owner with the most sessions loses one."""


def _new_token() -> str:
    return secrets.token_urlsafe(32)


@dataclass(eq=False, slots=True)
class Session:
    """One login. A request needs both `id`, from a cookie, and `csrf_token`, from a header."""

    role: Role
    tenant: str
    """Empty for an operator."""
    key: str = field(repr=False)
    admin: AdminClient | None = None
    access_key: dict[str, Any] | None = None
    """The id and the restrictions of the access key, if the user logged in with one."""
    id: str = field(default_factory=_new_token, repr=False)
    csrf_token: str = field(default_factory=_new_token, repr=False)
    started_at_s: float = 0.0
    used_at_s: float = 0.0
    links: dict[str, tuple[float, dict[str, str]]] = field(default_factory=dict, repr=False)
    """Maps the token of each download link to its creation time and its file."""


class Sessions:
    """A bounded table of sessions. Thread-safe."""

    def __init__(
        self, limits: SessionLimits, monotonic_s: Callable[[], float] = time.monotonic
    ) -> None:
        self._limits = limits
        self._monotonic_s = monotonic_s
        self._lock = Lock()
        self._sessions: dict[str, Session] = {}

    def add(self, session: Session) -> None:
        session.started_at_s = session.used_at_s = self._monotonic_s()
        with self._lock:
            self._sessions[session.id] = session
            counts = Counter(each.tenant for each in self._sessions.values())
            owner, count = counts.most_common(1)[0]
            if count <= self._limits.per_owner_max and counts.total() <= self._limits.total_max:
                return
            owned = (each for each in self._sessions.values() if each.tenant == owner)
            oldest = min(owned, key=lambda each: each.used_at_s)
        self.end(oldest)

    def find(self, session_id: str) -> Session | None:
        session = self._sessions.get(session_id)
        return None if session is None or self._has_expired(session) else session

    def touch(self, session: Session) -> None:
        session.used_at_s = self._monotonic_s()

    def make_link(self, session: Session, file: dict[str, str]) -> str:
        """Returns the token of a link that downloads a file once, within this session."""
        token = _new_token()
        with self._lock:
            session.links[token] = (self._monotonic_s(), file)
            if len(session.links) > _DOWNLOAD_LINKS_MAX:
                del session.links[next(iter(session.links))]
        return token

    def use_link(self, session: Session, token: str) -> dict[str, str]:
        """Returns the file of a download link. Raises NotFound."""
        with self._lock:
            found = session.links.pop(token, None)
        if found is None or self._monotonic_s() - found[0] > _DOWNLOAD_LINK_S:
            raise NotFound("this link was used or has expired: start the download again")
        return found[1]

    def end(self, session: Session) -> None:
        with self._lock:
            was_open = self._sessions.pop(session.id, None) is not None
        if was_open and session.admin is not None:
            session.admin.close()

    def sweep(self) -> None:
        for session in filter(self._has_expired, self._all()):
            self.end(session)

    def end_all(self) -> None:
        for session in self._all():
            self.end(session)

    def _all(self) -> Iterable[Session]:
        with self._lock:
            return list(self._sessions.values())

    def _has_expired(self, session: Session) -> bool:
        now_s, limits = self._monotonic_s(), self._limits
        return (
            now_s - session.used_at_s > limits.idle_s
            or now_s - session.started_at_s > limits.life_s
        )
