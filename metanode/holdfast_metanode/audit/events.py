"""Writes one JSON line to standard error for each audited call and each denied access."""

from __future__ import annotations

import structlog

from holdfast_metanode.audit.text import cleaned

_AUDIT = structlog.get_logger("audit")


def succeeded(actor: str, method: str, target: str, peer: str) -> None:
    """Logs that `actor` changed `target` by calling `method`."""
    _AUDIT.info("audit", outcome="done", actor=actor, method=method, target=target, peer=peer)


def failed(actor: str, method: str, target: str, peer: str, code: str) -> None:
    """Logs that an authorized call by `actor` failed with the error `code`."""
    _AUDIT.info(
        "audit", outcome="failed", actor=actor, method=method, target=target, peer=peer, code=code
    )


def denied(actor: str, method: str, peer: str, reason: str) -> None:
    """Logs that access was denied. `actor` is who the caller claims to be."""
    actor, reason = cleaned(actor), cleaned(reason)
    _AUDIT.warning("audit", outcome="denied", actor=actor, method=method, peer=peer, reason=reason)
