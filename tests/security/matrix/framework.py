"""Derives from a row what each kind of key must get, and checks it. See docs/contributing.md."""

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from typing import Any

from tests.security.matrix.caller import Caller, Failed
from tests.security.matrix.keys import MARKERS, Key
from tests.security.matrix.tenant import SETUP, Tenant

NO_KEY = "no key"
"""The needs of an operation that is served before authentication."""
_DAEMONS = "127.0.0.1"


@dataclass(frozen=True)
class Row:
    """One operation. `keys.py` explains the notation of needs."""

    call: Callable[["Cell"], object]
    """Returns the response, or raises `Failed`."""
    needs: str = ""
    """Any valid key meets the empty needs."""
    record: str = ""
    """`ACTION PATTERN` of the record of a permitted call, if it leaves any. The pattern is for its
    path, or for the detail of a record without one. `*` stands for whatever the key
    happens to reach."""
    changes: str | Callable[["Cell"], bool] = ""
    """The part of `Tenant.state` that it changes, or a path, or a check of its effect."""
    shows: str = ""
    """The markers that the response has for each key that may see them."""
    given: Callable[["Cell"], Any] | None = None
    """Prepares the object, with the widest key. The call gets the result as `cell.given`."""
    reaches: str = ""
    """A key without these needs is not refused, but finds nothing to see or change."""
    fails: str = ""
    """The error that a permitted call ends with, if it cannot succeed."""


@dataclass(frozen=True)
class Protocol:
    """A row's name is that of its operation, optionally followed by a colon and a variant."""

    name: str
    declared: Iterable[str]
    """The operations, from the product's own declarations."""
    rows: dict[str, Row]
    audited_as: str = ""
    """The protocols that its records may name, if not just its own name."""
    takes_api_keys: bool = True
    pool: str = ""
    """Keeps its tenants from other protocols, if its gateway changes their files later."""


@dataclass(frozen=True)
class Cell:
    """What a row's functions get."""

    deployment: Any
    tenant: Tenant
    caller: Caller
    key: Key
    given: Any = None

    def as_owner(self):
        return replace(self, key=self.tenant.own)

    def with_key(self, kind):
        return replace(self, key=next(it for it in self.tenant.keys if it.kind == kind))


def outcome(row, cell):
    """Returns the code of the call's error, if any, and all that the caller got as text."""
    try:
        return "", repr(row.call(cell))
    except Failed as error:
        cell.deployment.errors.append(error.text)
        return error.code, error.text


class Run:
    """Runs one row against several keys, and collects what is wrong."""

    def __init__(self, deployment, protocol, name):
        self._deployment, self._protocol, self._name = deployment, protocol, name
        self._row, self._tenant = protocol.rows[name], deployment.tenant(protocol.pool)
        self._caller = Caller(deployment.addresses)
        self._problems = []

    def problems(self, *, with_every_key):
        tenant, keys = self._tenant, list(map(self._as_seen, self._tenant.keys))
        keys = keys if with_every_key else self._boundary_keys(keys)
        tenant.is_usable = False
        with self._caller:
            self._run(keys)
        self._check_records(keys)
        tenant.is_usable = not (self._problems or tenant.is_spent)
        return self._problems

    def _boundary_keys(self, keys):
        """Returns the narrowest permitted key, the nearest refused one, and the foreign one."""
        needs = f"{self._row.needs}; {self._row.reaches}".split("; ")
        own = sorted((it for it in keys if not it.is_foreign), key=lambda it: it.breadth)
        permitted = [it for it in own if self._is_permitted(it)]
        refused = [it for it in own if it not in permitted]
        refused.sort(key=lambda it: sum(map(it.has, needs)))
        return [*permitted[:1], *refused[-1:], *(it for it in keys if it.is_foreign)]

    def _as_seen(self, key):
        is_unusable = key.rules is None and not self._protocol.takes_api_keys
        if is_unusable or self._row.needs == "operator" == self._protocol.name:
            return replace(key, refusal="unauthenticated")
        return key

    def _is_permitted(self, key):
        row = self._row
        return row.needs == NO_KEY or (
            key.has(row.needs) and key.has(row.reaches) and not key.is_foreign
        )

    def _run(self, keys):
        """Calls that must change nothing share one object, and run side by side."""
        row, tenant = self._row, self._tenant
        changing = [key for key in keys if row.changes and self._is_permitted(key)]
        cell = self._prepare()
        before = tenant.state() if row.given else tenant.baseline
        prepared = _differences(before, tenant.baseline)
        cells = [replace(cell, key=key) for key in keys if key not in changing]
        list(self._deployment.threads.map(self._check, cells))
        for part in _differences(before, tenant.state()):
            self._problems.append(f"a call that must change nothing has changed the {part}")
        is_part = row.changes and isinstance(row.changes, str)
        for number, key in enumerate(changing):
            cell = replace(self._prepare() if number else cell, key=key)
            old = is_part and tenant.observe(row.changes)
            self._check(cell)
            if not (tenant.observe(row.changes) != old if is_part else row.changes(cell)):
                self._problems.append(f"{key.kind}: the call had no effect")
            tenant.restore(prepared | ({row.changes} if is_part else set()))
        if not changing:
            tenant.restore(prepared)

    def _prepare(self):
        own, wide, *_ = self._tenant.keys
        key = own if self._protocol.takes_api_keys else wide
        cell = Cell(self._deployment, self._tenant, self._caller, key)
        return replace(cell, given=self._row.given(cell)) if self._row.given else cell

    def _check(self, cell):
        row, key = self._row, cell.key
        code, text = outcome(row, cell)
        is_permitted = self._is_permitted(key)
        if is_permitted:
            is_right = code == row.fails
        elif key.is_foreign and row.needs != "operator":
            names_an_object = re.search(r"/|(volume|space)(;|$)", row.needs)
            has_made_its_own = not code and self._deployment.clear_foreign_volumes()
            is_right = code != "internal" and (code or has_made_its_own or not names_an_object)
        elif key.has(row.needs):  # Only the markers and the state show whether it has got through.
            is_right = code != "internal"
        else:
            is_right = code in (key.refusal or "permission_denied", "forbidden")
            self._expect_refusal(key)
        if not is_right:
            expected = "permitted" if is_permitted else "not permitted"
            self._problems.append(f"{key.kind} is {expected}, and got {code or 'OK'}: {text:.300}")
        for marker, need in MARKERS.items():
            may_see = not key.is_foreign and (
                key.has(need) or ("audit" in row.needs and is_permitted)
            )
            if marker in text and not may_see:
                self._problems.append(f"{key.kind} got {marker}: {text:.300}")
            if marker not in text and marker in row.shows.split() and may_see and is_permitted:
                self._problems.append(f"{key.kind} did not get {marker}: {text:.300}")

    # ------------------------------------------------------------------------ the audit log

    def _is_by(self, key, record):
        if record.protocol not in (self._protocol.audited_as or self._protocol.name).split():
            return False
        if key.kind == "swapped" or (key.rules is None and key.refusal):
            return record.actor == "unauthenticated" and not record.key
        if key.rules is None:
            # A gateway that refuses it by itself does not know the id of an API key.
            has_id = record.key.startswith("api-") or (record.count and record.gateway)
            return record.actor == f"tenant:{key.tenant}" and has_id
        return (record.tenant, record.key) == (key.tenant, key.id)

    def _expect_refusal(self, key):
        """A key that may use the volume is refused at a path, which the record must name."""
        paths = [it.split()[-1] for it in self._row.needs.split("; ") if "/" in it]
        paths = [] if " or " in self._row.needs else paths
        is_at_path = key.has("; ".join(it for it in self._row.needs.split("; ") if "/" not in it))
        tops = {it.split("/")[0] for it in paths} if is_at_path and key.has("any volume") else ()

        def matches(record):
            named = f"{record.path}/ {record.source}/ {record.target} {record.detail}"
            has_path = not tops or any(f"{top}/" in named for top in tops)
            return record.outcome == "denied" and self._is_by(key, record) and has_path

        description = f"{self._protocol.name} {self._name}: {key.kind}"
        self._deployment.audit.expect(key.tenant, self._caller.address, matches, description)

    def _check_records(self, keys):
        """Permitted calls are recorded before they return, unless they change nothing."""
        new = [it for it in self._deployment.audit.read() if it.protocol != SETUP]
        action, _, pattern = self._row.record.partition(" ")
        for key in keys:
            own = [it for it in new if self._is_by(key, it) and not it.count]
            # The maintenance of tables runs later, for no client, and without a gateway token.
            own = [it for it in own if it.gateway or it.protocol not in ("iceberg", "sql")]
            if wrong := {(it.action, it.path) for it in own if it.address == _DAEMONS}:
                self._problems.append(f"{key.kind} is recorded with a gateway's address: {wrong}")
            own = [it for it in own if it.address == self._caller.address]
            if not self._is_permitted(key) or self._row.needs == NO_KEY:
                continue
            has_prepared = self._row.given and key in self._tenant.keys[:2]
            is_optional = action == "*" or (has_prepared and not action)
            found = [(it.action, it.path or it.detail) for it in own]
            is_found = any(
                fnmatchcase(it, action) and fnmatchcase(name, pattern or "*") for it, name in found
            )
            if not (is_found or is_optional or not (action or found)):
                self._problems.append(f"{key.kind} left the records {sorted(set(found))!s:.400}")


def _differences(state, other):
    return {part for part in state if state[part] != other[part]}
