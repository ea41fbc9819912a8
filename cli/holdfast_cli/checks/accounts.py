"""The check that no tenant is about to fill its share of the metadata store."""

from __future__ import annotations

from collections.abc import Iterable

from holdfast_cli.checks.finding import Finding, note
from holdfast_cli.output.console import human_bytes
from holdfast_proto import meta_pb2 as pb

_NEAR = 0.8
_TENANTS_MAX = 20
_ADVICE = (
    "at the limit, writes fail, and new consumer groups cannot commit and so may skip records: "
    "delete files, versions or abandoned groups (`holdfast topic update --offsets-retention`), "
    "or raise the limit (`holdfast tenant limits`)"
)


def check_accounts(tenants: Iterable[pb.TenantInfo]) -> list[Finding]:
    """Returns a note for each tenant that is near its metadata limit, up to `_TENANTS_MAX`."""
    shares = [
        (it.account.metadata_bytes / limit_bytes, it.name, limit_bytes)
        for it in tenants
        if (limit_bytes := it.account.metadata_limit_bytes)
    ]
    return [
        note(
            f"tenant {name}",
            f"uses {share:.0%} of its {human_bytes(limit_bytes)} in the metadata store",
            _ADVICE,
        )
        for share, name, limit_bytes in sorted(shares, reverse=True)[:_TENANTS_MAX]
        if share >= _NEAR
    ]
