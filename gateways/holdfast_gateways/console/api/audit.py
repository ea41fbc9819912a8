"""The audit records that the caller may see."""

from __future__ import annotations

import time
from typing import Any

from holdfast_gateways.console.api.call import Call, plain
from holdfast_kvstore.security.audit import check_choice

_RECORDS = 100
_SEARCH_S = 2.0
_FILTERS = ("tenant", "category", "outcome", "actor", "subject", "action", "volume", "prefix")


def page(call: Call) -> object:
    """Returns the newest matching records before the cursor. The result also lists the audit logs
    whose evicted records might have matched."""
    log, arguments = call.client.audit, call.arguments
    filters: dict[str, Any] = {name: arguments.text(name).strip() for name in _FILTERS}
    if seconds := arguments.seconds("since"):
        filters["since_ms"] = max(1, round(time.time() - seconds) * 1000)
    cursor, end_s = arguments.number("cursor"), time.monotonic() + _SEARCH_S
    records: list[object] = []
    while True:  # A page can be short even if more records match, so fetch several.
        found = log.page(cursor=cursor, newest_first=True, limit=_RECORDS - len(records), **filters)
        records += found.records
        cursor = found.cursor
        if not found.more or len(records) == _RECORDS or time.monotonic() > end_s:
            break
    evicted = [
        usage
        for usage in log.usage()
        if usage.evicted
        and usage.evicted_until_ms >= filters.get("since_ms", 0)
        and filters["tenant"] in ("", usage.tenant)
        and filters["category"] in ("", usage.category)
    ]
    older = str(cursor) if found.more else None
    return {"records": plain(records), "older": older, "evicted": plain(evicted[:5])}


def verify(call: Call) -> object:
    """Checks the hash chains of the audit log."""
    report = call.client.audit.verify()
    return {"records": report.records, "problems": report.problems[:100]}


def settings(call: Call) -> object:
    """Returns what the tenant has chosen to record."""
    return plain(call.cluster.audit.settings())


def configure(call: Call) -> object:
    """Changes the tenant's audit settings."""
    level, statements = call.arguments.text("default_level"), call.arguments.text("statements")
    check_choice("statements", statements, ("on", "off"))
    return plain(call.cluster.audit.configure(default_level=level, statements=statements == "on"))
