"""Whether this user can mount volumes on this machine."""

from __future__ import annotations

from holdfast_cli.checks.finding import Finding, fine, note
from holdfast_gateways.fuse.mount_points import missing_requirement


def check_fuse() -> list[Finding]:
    """What is missing is only a note, because nothing but `holdfast mount` needs FUSE."""
    if (missing := missing_requirement()) is None:
        return [fine("FUSE", "volumes can be mounted")]
    reason, advice = missing
    return [note("FUSE", f"volumes cannot be mounted: {reason}", advice)]
